"""TestValues describes this program."""

import json
import os
from typing import Any

from tercet_queue import Message, Topic, send, subscribe
from tercet_queue.worker import run

values = Topic("values", Any)


@values.handler("py-typed")
@subscribe(topic="values", consumer_group="py-plain")
def report(message: Message[Any]):
    handler, case = message.metadata.consumer_group, message.headers["case"]
    os.write(1, f"got {handler} {case} {json.dumps(message.payload)}\n".encode())


for i, value in enumerate(json.loads(os.environ["VALUES"])):
    values.send(value, headers={"case": f"py-typed/{i}"})
    values.send_batch([value, value], headers={"case": f"py-batch/{i}"})
    send("values", value, headers={"case": f"py-plain/{i}"})
run()
