"""Works off the mails that web.py queues, until Ctrl-C or SIGTERM: python worker.py"""

from web import app

from rivven_client import JSON, Job, Reject
from rivven_client.sync import Worker


def send_mail(job: Job) -> None:
    address = job.value["to"]
    if "@" not in address:
        raise Reject("not an address")  # any other exception means: try again later
    with app.app_context():  # for extensions, such as a database or a mailer
        print(f"mailed {address}", flush=True)


Worker("mails", group="mails", handler=send_mail, values=JSON, concurrency=8).run()
