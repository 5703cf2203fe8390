"""Runs the tests of the blocking client with `kvnode.aio`."""

import test_additions_and_listings
import test_cases
import test_changes
import test_collection_transactions
import test_commits
import test_credential
import test_failover
import test_keys
import test_locks
import test_mixed_transactions
import test_proxies
import test_routing
import test_security
import test_shortcuts
import test_snapshots
import test_tenants
import test_transactions
from support import slow


class AsyncNodes(test_failover.Nodes):
    is_async = True


@slow
class AsyncNetwork(test_failover.Network):
    is_async = True


class AsyncRouting(test_routing.Routing):
    is_async = True


class AsyncLocks(test_locks.Locks):
    is_async = True


@slow
class AsyncSecurity(test_security.Security):
    is_async = True


@slow
class AsyncPlainKeys(test_keys.PlainKeys):
    is_async = True


@slow
class AsyncCollectionKeys(test_keys.CollectionKeys):
    is_async = True


@slow
class AsyncTransactions(test_transactions.Transactions):
    is_async = True


class AsyncMixedTransactions(test_mixed_transactions.MixedTransactions):
    is_async = True


@slow
class AsyncCollectionTransactions(test_collection_transactions.CollectionTransactions):
    is_async = True


@slow
class AsyncCommits(test_commits.Commits):
    is_async = True


@slow
class AsyncShortRetention(test_commits.ShortRetention):
    is_async = True


@slow
class AsyncCases(test_cases.Cases):
    is_async = True


@slow
class AsyncSnapshots(test_snapshots.Snapshots):
    is_async = True


@slow
class AsyncCredential(test_credential.Credential):
    is_async = True


@slow
class AsyncPages(test_tenants.Pages):
    is_async = True


@slow
class AsyncTenants(test_tenants.Tenants):
    is_async = True


@slow
class AsyncChanges(test_changes.Changes):
    is_async = True


@slow
class AsyncProxies(test_proxies.Proxies):
    is_async = True


@slow
class AsyncShortcuts(test_shortcuts.Shortcuts):
    is_async = True


@slow
class AsyncAdditionsAndListings(test_additions_and_listings.AdditionsAndListings):
    is_async = True
