"""Queues a mail for each request: gunicorn --threads 8 web:app

Run `rivven queue create mails` first.
"""

from flask import Flask, request

from rivven_client import JSON, ClientFailed
from rivven_client.sync import Producer

app = Flask(__name__)
producer = Producer(
    values=JSON,
    delivery_timeout_s=10,
    # Refuse a misspelt queue after 5 s, instead of creating a topic that nobody reads.
    settings={"allow.auto.create.topics": False, "topic.metadata.propagation.max.ms": 5000},
)


@app.post("/mails")
def queue_mail():
    delay_s = request.form.get("delay_s", type=int)
    sent = producer.send("mails", {"to": request.form["to"]}, delay=delay_s)
    return {"partition": sent.partition, "offset": sent.offset}, 202


@app.errorhandler(ClientFailed)
def not_confirmed(failure):
    app.logger.error("a job was not confirmed: %s", failure)
    return {"error": "the mail may not have been queued"}, 503
