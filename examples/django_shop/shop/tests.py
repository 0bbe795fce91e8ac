from django.core.management import call_command
from django.test import TestCase

from shop.tasks import send_receipt
from shop.testing import QueueTestCase


class WithAWorker(QueueTestCase):
    def test_receipt_is_sent(self):
        result = send_receipt.enqueue("ann@example.com")
        call_command("rivven_worker", "--until-empty")
        result.refresh()
        self.assertEqual(result.return_value, "sent to ann@example.com")


class WithoutAWorker(TestCase):
    def test_receipt_is_sent(self):
        self.assertEqual(send_receipt.enqueue("bob@example.com").return_value, "sent to bob@example.com")
