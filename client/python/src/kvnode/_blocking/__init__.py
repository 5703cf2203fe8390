"""The blocking client. Each class wraps the one of the same name that `kvnode.aio` exports, and has no logic."""
