import os

from dura import AsyncContext, Context, Debounce, Limit, Notice, Rate
from dura.contrib.django import get_app
from dura.contrib.django.framework import base
from shop.models import Note

task = base.task


class OutOfStockError(Exception):
    pass


@task
def echo(first: int = 0, second=None, *rest, flag=False, **more):
    return first, second, rest, flag, more


@task
def write(text):
    return Note.objects.create(text=text).pk


@task
def process_id():
    return os.getpid()


@task
async def count():
    return await Note.objects.acount()


@task
def fail():
    raise OutOfStockError("no tea")


@task(takes_context=True, attempts=3, repeat_spawns=False)
def flaky(context):
    for text in "aab":
        write.enqueue(text)
    if context.attempt < 3:
        raise OutOfStockError("not yet")
    return context.task_result.id


@task(limit=Limit("review:{text}"))
def review(ctx: Context, text):
    ctx.step("write", write.call, text)
    return ctx.ask("approval", "Publish?")


@task
async def nap(ctx: AsyncContext):
    await ctx.sleep("nap", 60)
    return "rested"


@task(debounce=Debounce("index:{page}", 30))
def index(page, version):
    return version


@task(rate=Rate("api", 1, per=60))
def call_api():
    pass


@task
def tell(notice: Notice):
    write.call(notice.message)


@task
def family(ctx: Context, first):
    return [ctx.spawn(echo, first).task_id, *ctx.map("all", echo, [first])]


@get_app().task
def native(number: int) -> int:
    return Note.objects.count() + number
