"""Runs under `manage.py test`."""

from django.test import SimpleTestCase, TestCase
from shop import tasks
from shop.models import Note

from dura.testing import Sandbox


class WithDatabase(TestCase):
    def test_1_without_a_sandbox(self):
        assert tasks.write.enqueue("never").status == "READY"

    def test_2_in_a_sandbox(self):
        sandbox = self.enterContext(Sandbox())
        tasks.write.enqueue("now")
        assert sandbox.drain() == 1
        assert Note.objects.get().text == "now"


class WithoutDatabase(SimpleTestCase):
    async def test_async(self):
        result = await tasks.echo.aenqueue()
        await result.arefresh()
        assert result.status == "READY"
