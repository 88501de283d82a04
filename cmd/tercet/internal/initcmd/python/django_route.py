"""The route to which Tercet pushes the messages of all handlers."""

from asgiref.sync import async_to_sync
from django.contrib.auth.decorators import login_not_required
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

import queue_handlers  # noqa: F401 - registers the handlers
from tercet_queue.push import BODY_BYTES_MAX, handle_push


@login_not_required
@csrf_exempt  # the signature authenticates a push
@require_POST
def push(request: HttpRequest) -> HttpResponse:
    body = request.read(BODY_BYTES_MAX + 1)
    text, status, headers = handle_push(
        request.headers, body, lambda function, value: async_to_sync(function)(value)
    )
    return HttpResponse(text, status=status, headers=headers)


for alias in connections:  # ATOMIC_REQUESTS would commit after the acknowledgement
    push = transaction.non_atomic_requests(alias)(push)

urlpatterns = [path("api/queues", push)]
