"""The steps of an async task use the language and time zone that the task has activated in Django."""

import json
import subprocess
import sys

import pytest

from support.runner.needs import require_group

pytestmark = pytest.mark.sqlite

PROGRAM = """
import json, sys, django, dura
from contextlib import nullcontext
from django.conf import settings
from django.utils import timezone, translation

settings.configure(USE_I18N=True, USE_TZ=True, LANGUAGE_CODE="en", TIME_ZONE="UTC")
django.setup()
app = dura.Dura(sys.argv[1], attempts=1)

class Tracing:
    def stepping(self, ctx, step):
        with translation.override("it") if step.name == "hooked" else nullcontext():
            yield

def render() -> str:
    return f"{translation.get_language()} {timezone.get_current_timezone_name()}"

async def arender() -> str:
    return render()

def in_french() -> str:
    translation.activate("fr")
    return render()

@app.task
async def mail(ctx: dura.AsyncContext) -> dict[str, str]:
    seen = {"before": await ctx.step("before", render)}
    with translation.override("de"), timezone.override("Asia/Tokyo"):
        seen["step"] = await ctx.step("step", render)
        seen["lambda"] = await ctx.step("lambda", lambda: arender())
        seen["hooked"] = await ctx.step("hooked", lambda: arender())
        seen["own"] = await ctx.step("own", in_french)
        seen["task"] = render()
        with translation.override(None):
            seen["off"] = await ctx.step("off", render)
    return seen | {"after": await ctx.step("after", render)}

app.hook(Tracing())
with app.workers(1):
    print(json.dumps(mail.spawn().result(300)))
"""


def test_steps_use_the_language_and_time_zone_of_their_async_task(path):
    require_group("test", "django")
    command = [sys.executable, "-c", PROGRAM, str(path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {
        "before": "en UTC",
        "step": "de Asia/Tokyo",
        "lambda": "de Asia/Tokyo",
        "hooked": "it Asia/Tokyo",
        "own": "fr Asia/Tokyo",
        "task": "de Asia/Tokyo",
        "off": "None Asia/Tokyo",
        "after": "en UTC",
    }
