// Package apply applies a log entry: it runs the background work that is due, skips commands whose client session has a result,
// dispatches the others through Appliers, and writes the entry's rows. It also applies Exec and the effects of scripts and transactions.
//
// The outcome depends only on the entry and the replicated state, never on a clock, randomness or map order. An unknown command stops
// the engine, because guessing its effect would make replicas diverge.
package apply
