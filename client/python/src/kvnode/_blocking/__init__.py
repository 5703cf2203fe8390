"""The blocking client. It wraps the classes that `kvnode.aio` exports, and has no logic."""
