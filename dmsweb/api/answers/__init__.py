"""The members of answers: in the OpenAPI document, and as types for the command line."""
