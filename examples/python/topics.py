from pydantic import BaseModel

from tercet_queue import Topic


class Order(BaseModel):
    id: int
    email: str


class Email(BaseModel):
    to: str
    subject: str


orders = Topic("orders", Order)
emails = Topic("emails", Email)
