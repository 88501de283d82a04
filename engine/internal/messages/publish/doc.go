// Package publish adds messages to a topic, for Publish, UploadCommit and XADD alike. It applies the topic's limits, drops duplicates by
// idempotency key, stores delayed messages and assigns stream IDs.
//
// A publish is validated completely before it changes anything, so it adds all its messages or none. Records are not copied here: the
// open block refers to their bytes in the log entry.
package publish
