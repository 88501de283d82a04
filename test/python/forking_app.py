"""A WSGI application that has a connection before Gunicorn forks."""

from tercet_queue import send

send("before-fork", {})


def application(environ, start_response):
    message_id = send("after-fork", environ["QUERY_STRING"])
    start_response("200 OK", [])
    return [message_id.encode()]
