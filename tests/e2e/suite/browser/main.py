"""The dashboard in Chromium. Arguments: a folder for screenshots, the program, a free address, a node of a large ring, three nodes as ADDRESS=PID."""

import sys

import collected
import documents
import keys
import leases
import pages
import ring
import spaces
from common import problems
from playwright.sync_api import expect, sync_playwright


def main():
    with sync_playwright() as p:
        browser = p.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        context = browser.new_context(viewport={"width": 1280, "height": 860})
        context.set_default_timeout(10000)
        expect.set_options(timeout=10000)
        a, b = keys.keys_on_two_nodes(context)
        keys.conflict(a, b)
        keys.expiring(a)
        keys.several_at_once(a, b)
        keys.hostile(a, b)
        keys.shown_in_many_ways(a)
        keys.browsed(a, b)
        a.close()
        b.close()
        collected.collected(context)
        collected.from_etcd(context)
        documents.filtered(context)
        documents.followed(context)
        documents.history(context)
        spaces.administered(browser, context)
        leases.locks(context)
        leases.services(context)
        pages.logged(context)
        collected.observed(context)
        pages.benchmark(context)
        ring.held_by_all(context)
        ring.pictured(context)
        ring.uneven(context)
        pages.alive(context)
        pages.by_keyboard(context)
        pages.look_at_all(browser)
        ring.large_ring(context)
        ring.one_dies(context)
        ring.drain(context)
        browser.close()
    if problems:
        sys.exit("\n".join(dict.fromkeys(problems)))


try:
    main()
finally:
    for process in ring.started:
        process.kill()
        process.wait()
