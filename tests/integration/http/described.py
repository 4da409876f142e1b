"""A client that checks every successful request and every response against the OpenAPI description."""

import re

from jsonschema import Draft202012Validator

from tests.integration.http.client import Api


class DescribedApi(Api):
    def __init__(self, api):
        super().__init__(api.address, api._headers)
        self.description = api.get("openapi.json")
        for schema in self.description["components"]["schemas"].values():
            schema["additionalProperties"] = False  # an undescribed field is a failure here

    def request(self, method, path, body=None, headers=None):
        reply = super().request(method, path, body, headers)
        route, _, query = path.partition("?")
        [operation] = [
            methods[method.lower()]
            for template, methods in self.description["paths"].items()
            if re.fullmatch(re.sub(r"{\w+}", "[^/]+", template), f"/{route}")
        ]
        self._validate(reply.body, operation["responses"]["200" if reply.status == 200 else "default"])
        if reply.status == 200:
            assert set(re.findall(r"(\w+)=", query)) <= {each["name"] for each in operation["parameters"]}
            if body is not None:
                self._validate(body, operation["requestBody"])
        return reply

    def _validate(self, value, part):
        schema = part["content"]["application/json"]["schema"]
        Draft202012Validator(schema | {"components": self.description["components"]}).validate(value)
