// Package server is Tercet's HTTP front end: the queue protocol under /api/v3, administration under /v1, health checks and metrics.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// It turns requests into engine commands for a [Backend], and results into responses. It holds no queue state. It enforces every limit
// on client input before allocating memory for that input, and every error response says whether the request had no effect or may have
// had one. DESIGN.md explains the design.
package server
