from django.tasks import task


@task
def send_receipt(address):
    print("mailed", address, flush=True)
    return f"sent to {address}"
