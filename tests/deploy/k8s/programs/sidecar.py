"""Sends one request to the pod's sidecar, and prints status and body as JSON.

    sidecar.py METHOD PATH BODY
"""

import http.client
import json
import sys


def call(method, path, body=None):
    connection = http.client.HTTPConnection("127.0.0.1", 5625, timeout=60)
    connection.request(method, path, body and json.dumps(body), {"content-type": "application/json"} if body else {})
    answer = connection.getresponse()
    return answer.status, json.loads(answer.read() or "{}")


if __name__ == "__main__":
    print(json.dumps(call(sys.argv[1], sys.argv[2], json.loads(sys.argv[3]))))
