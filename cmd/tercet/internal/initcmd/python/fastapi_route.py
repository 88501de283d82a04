"""The route to which Tercet pushes the messages of all handlers."""

from anyio import CapacityLimiter, from_thread, to_thread
from fastapi import APIRouter, Request, Response

import queue_handlers  # noqa: F401 - registers the handlers
from tercet_queue.push import BODY_BYTES_MAX, handle_push

router = APIRouter()
threads = CapacityLimiter(1024)  # long jobs must not use up the other routes' threads


@router.post("/api/queues", include_in_schema=False)
async def push(request: Request) -> Response:
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            break
    text, status, headers = await to_thread.run_sync(
        handle_push, request.headers, body, from_thread.run, limiter=threads
    )
    return Response(text, status, headers)
