"""Takes all messages from the queues of a RabbitMQ, and prints each as a line of JSON.

    rabbitmq.py URL QUEUE...
"""

import json
import sys

import pika

with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    channel = connection.channel()
    for queue in sys.argv[2:]:
        while (message := channel.basic_get(queue, auto_ack=True))[0]:
            delivery, properties, body = message
            print(json.dumps({"key": delivery.routing_key, "id": properties.message_id, "body": json.loads(body)}))
