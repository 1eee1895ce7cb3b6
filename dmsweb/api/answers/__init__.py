"""The fields of answers in the OpenAPI document."""
