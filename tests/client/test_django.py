"""The backend for `django.tasks` on the shipped broker. Django runs in a Python of its own."""

import json
import os
import re
import shutil
import socket
import subprocess
from contextlib import closing, contextmanager
from datetime import timedelta
from functools import partial
from http.client import HTTPConnection

import pytest

from rivven_client import TLS, sync
from rivven_client.jobs.queues import create_queue
from tests.architecture.source import ROOT
from tests.client.django_python import SITE, django_python
from tests.dev.runbook import blocks
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]  # The first run installs a Python.

EXAMPLE = ROOT / "examples/django_shop"
GUIDE = ROOT / "docs/use/django.md"


@pytest.fixture(scope="module")
def python():
    return django_python()


@pytest.fixture(scope="module")
def server(python, tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("django"), settings=settings) as running:
        yield running


@pytest.fixture
def env(server, tmp_path):
    way = server.connection()
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("RIVVEN_", "PYTEST_"))}
    return kept | {
        "HOME": str(tmp_path),
        "XDG_CONFIG_HOME": str(tmp_path),
        "XDG_RUNTIME_DIR": str(tmp_path),
        "PYTHONPATH": os.pathsep.join([str(ROOT), str(EXAMPLE)]),
        "BROKER_PID": str(server.pid),
        "RIVVEN_SERVERS": way.bootstrap,
        "RIVVEN_USER": way.account.user,
        "RIVVEN_PASSWORD": way.account.password,
        "RIVVEN_CA": str(way.ca),
        "RIVVEN_ADMIN_URL": server.admin_url(),
    }


@contextmanager
def running(command, log, **options):
    """A process that must end cleanly on SIGTERM."""
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=log.parent, stdout=output, stderr=output, **options)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(60)
        finally:
            process.kill()
            process.wait()
    assert process.returncode == 0, log.read_text()


def test_backend_passes_its_cases_inside_django(python, env, tmp_path):
    (tmp_path / "pytest.ini").touch()
    command = [python, "-m", "pytest", "-c", "pytest.ini", "--noconftest", "--import-mode=importlib"]
    command += ["-p", "no:cacheprovider", "--tb=short", "--durations=5", SITE / "cases.py"]
    done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True, timeout=400)
    print(done.stdout, done.stderr)
    assert done.returncode == 0


def test_example_under_gunicorn_queues_tasks_that_its_worker_runs(python, env, tmp_path):
    login = {"auth": (env["RIVVEN_USER"], env["RIVVEN_PASSWORD"]), "tls": TLS(env["RIVVEN_CA"])}
    with sync.Admin(servers=env["RIVVEN_SERVERS"], **login) as admin:
        create_queue(admin.connection, "shop-default", partitions=1)
        admin.create_cache("shop-results", timedelta(days=1))
    addresses = [f"user{number}@example.com" for number in range(6)]
    worker_log, web_log = tmp_path / "worker.log", tmp_path / "web.log"

    with socket.create_server(("127.0.0.1", 0)) as listener:

        def ask(method, path):
            with closing(HTTPConnection(*listener.getsockname(), timeout=60)) as connection:
                connection.request(method, path)
                answer = connection.getresponse()
                assert answer.status in (200, 202), web_log.read_text()
                return json.load(answer)

        gunicorn = [python, "-m", "gunicorn", "shop.wsgi", f"--bind=fd://{listener.fileno()}"]
        gunicorn += ["--preload", "--workers=2", "--threads=4"]
        with running(gunicorn, web_log, env=env, pass_fds=[listener.fileno()]):
            paths = [f"/results/{ask('POST', f'/receipts/{each}')['id']}" for each in addresses]
            assert ask("GET", paths[0]) == {"status": "READY", "value": None}
            with running([python, EXAMPLE / "manage.py", "rivven_worker"], worker_log, env=env):
                until(lambda: all(ask("GET", each)["value"] for each in paths), why=worker_log.read_text)
            assert [ask("GET", each)["value"] for each in paths] == [f"sent to {each}" for each in addresses]

    assert worker_log.read_text().count("mailed") == len(addresses)


def files_of_the_guide(heading):
    """The blocks of a section, by the file name in their first line."""
    return dict(
        re.fullmatch(r"# (\S+)\n(.*)", text, re.DOTALL).groups() for _, text in blocks(GUIDE, heading)
    )


FURTHER_TESTS = """
from django.conf import settings
from django.core.management import CommandError, call_command
from django.tasks import default_task_backend
from django.test import TestCase, override_settings

from rivven_client.sync import Admin
from shop.tasks import order, send_receipt
from shop.testing import QueueTestCase

send_receipt.enqueue("before any test, as by a migration")


class OtherBackend(QueueTestCase):
    def test_reaches_no_queue(self):
        self.assertEqual(send_receipt.using(backend="mail").enqueue("mail").status, "SUCCESSFUL")


@override_settings(REAL_TASKS={"default": {"BACKEND": settings.REAL_TASKS["default"]["BACKEND"]}})
class WithoutOptions(QueueTestCase):
    def test_has_a_queue(self):
        send_receipt.enqueue("plain@example.com")
        call_command("rivven_worker", "--until-empty")


class Leftovers(QueueTestCase):
    def tearDown(self):
        self.addClassCleanup(self.check_gone, default_task_backend.work_queue("default"))

    def check_gone(self, group):
        with Admin() as admin:
            self.assertEqual(admin.group_settings(group), {})

    def test_1_leaves_a_delayed_task_and_runs_no_worker(self):
        order("left@example.com")

    def test_2_does_not_wait_for_it(self):
        call_command("rivven_worker", "--until-empty")


class OwnSetUp(QueueTestCase):
    def setUp(self):
        pass

    def test_reaches_no_queue(self):
        send_receipt.enqueue("careless@example.com")
        with self.assertRaises(CommandError):
            call_command("rivven_worker", "--until-empty")


@override_settings(TASKS={"default": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"}})
class Delays(TestCase):
    def test_delay_is_seen(self):
        order("later@example.com")
        self.assertEqual([bool(each.task.run_after) for each in default_task_backend.results], [True, False])
"""
# It does what pytest-django would: the settings are read after pytest's import.
UNDER_PYTEST = """
import os, sys, django, pytest
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()
sys.exit(pytest.main(["-p", "no:cacheprovider", "--noconftest", "shop/tests.py", "shop/test_more.py"]))
"""


def test_tests_of_the_guide_leave_the_waiting_tasks_of_the_application_alone(python, env, tmp_path):
    recipe, project = files_of_the_guide("Test your tasks"), files_of_the_guide("Set it up")
    switch = recipe.pop("settings.py")
    assert (EXAMPLE / "shop/settings.py").read_text().endswith(switch.removeprefix("import sys\n").lstrip())
    assert recipe == {name: (EXAMPLE / name).read_text() for name in ("shop/testing.py", "shop/tests.py")}
    # The example's test has the prefix shop- on this broker.
    settings = project.pop("settings.py").replace('"shop-', '"real-')
    settings += 'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}}\n'
    settings += f'TASKS["mail"] = TASKS["default"]\n{switch}'
    project |= {"shop/__init__.py": "", "shop/settings.py": settings, "shop/test_more.py": FURTHER_TESTS}
    (tmp_path / "shop").mkdir()
    for name, text in (project | recipe).items():
        (tmp_path / name).write_text(text)
    shutil.copy(EXAMPLE / "manage.py", tmp_path)

    def run(*words):
        how = {"env": env, "cwd": tmp_path, "capture_output": True, "text": True, "timeout": 200}
        done = subprocess.run([python, *words], **how)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    manage = partial(run, "manage.py")

    login = {"auth": (env["RIVVEN_USER"], env["RIVVEN_PASSWORD"]), "tls": TLS(env["RIVVEN_CA"])}
    with sync.Admin(servers=env["RIVVEN_SERVERS"], admin_url=env["RIVVEN_ADMIN_URL"], **login) as admin:

        def state():
            ends = [admin.topic(each).partitions[0].latest for each in ("real-default", "cache.real-results")]
            return ends, admin.group("real-default").jobs, admin.topics(), admin.groups(all_kinds=True)

        create_queue(admin.connection, "real-default", partitions=1)
        admin.create_cache("real-results", timedelta(days=1), partitions=1)
        manage("shell", "-c", "from shop.tasks import *\nfor n in range(20): send_receipt.enqueue(n)")
        before = until(lambda: admin.group("real-default").jobs.waiting == 20 and state())

        assert "Ran 8 tests" in manage("test", "shop")
        assert "8 passed" in run("-c", UNDER_PYTEST)
        until(lambda: state() == before, why=state)


def test_example_passes_its_own_tests(python, env, tmp_path):
    command = [python, EXAMPLE / "manage.py", "test", "shop"]
    done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr
    assert "Ran 2 tests" in done.stderr


ENQUEUING = """
import django
from concurrent.futures import ThreadPoolExecutor
from django.conf import settings

options = {"prefix": "restart-", "results": "restart-results", "delivery_timeout_s": 120}
backend = {"BACKEND": "rivven_client.django.RivvenBackend", "OPTIONS": options}
settings.configure(TASKS={"default": backend, "unused": backend})
django.setup()
from shop.tasks import send_receipt

print(send_receipt.enqueue("before").status, flush=True)
input()
with ThreadPoolExecutor() as threads:
    calls = [threads.submit(send_receipt.using(backend=each).enqueue, each) for each in settings.TASKS]
    print("waiting", flush=True)
    input()
print(*(send_receipt.get_result(each.result().id).status for each in calls))
"""


def test_enqueue_with_results_waits_out_a_restart_also_at_its_first_use(python, server, env):
    login = {"auth": (env["RIVVEN_USER"], env["RIVVEN_PASSWORD"]), "tls": TLS(env["RIVVEN_CA"])}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with sync.Admin(servers=env["RIVVEN_SERVERS"], **login) as admin:
        create_queue(admin.connection, "restart-default", partitions=1)
        admin.create_cache("restart-results", timedelta(days=1), partitions=1)
        with subprocess.Popen([python, "-c", ENQUEUING], env=env, **pipes) as site:
            assert site.stdout.readline() == "READY\n"
            server.stop()
            try:
                print(file=site.stdin, flush=True)
                assert site.stdout.readline() == "waiting\n"
            finally:
                server.start()
            assert site.communicate("\n")[0] == "READY READY\n"
        assert admin.topic("restart-default").partitions[0].latest == 3
