from django.http import Http404, JsonResponse
from django.tasks.exceptions import TaskResultDoesNotExist
from django.urls import path
from django.views.decorators.http import require_GET, require_POST

from .tasks import send_receipt


@require_POST
def order_receipt(request, address):
    result = send_receipt.enqueue(address)
    return JsonResponse({"id": result.id}, status=202)


@require_GET
def show_result(request, result_id):
    try:
        result = send_receipt.get_result(result_id)
    except TaskResultDoesNotExist:
        raise Http404 from None
    value = result.return_value if result.status == "SUCCESSFUL" else None
    return JsonResponse({"status": result.status, "value": value})


urlpatterns = [path("receipts/<address>", order_receipt), path("results/<result_id>", show_result)]
