"""Pydantic's schema for `taskmq.Progress`."""

from __future__ import annotations

__all__ = ["progress_schema"]


def progress_schema(kind: type) -> object:
    """It accepts an instance or a dict, and writes a dict."""
    from pydantic_core import core_schema as schema  # only pydantic asks for it

    fields = schema.typed_dict_schema(
        {
            "state": schema.typed_dict_field(schema.str_schema()),
            "meta": schema.typed_dict_field(schema.any_schema()),
            "attempt": schema.typed_dict_field(schema.int_schema()),
            "at": schema.typed_dict_field(schema.float_schema()),
        }
    )
    return schema.no_info_wrap_validator_function(
        lambda value, check: value if isinstance(value, kind) else kind(**check(value)),
        fields,
        serialization=schema.plain_serializer_function_ser_schema(dict, return_schema=fields),
    )
