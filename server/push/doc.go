// Package push delivers messages to HTTP endpoints. A Dispatcher stores subscriptions, serves their routes, and pushes while its node is
// the leader. DESIGN.md lists the invariants.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
package push
