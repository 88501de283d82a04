// Package document owns the replicated configuration: small values such as tokens and subscriptions, in named tables.
//
// The engine does not interpret a value. All documents are in memory, and a document's revision is the log index of its last change,
// which conditional writes compare.
package document
