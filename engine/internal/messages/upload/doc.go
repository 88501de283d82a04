// Package upload owns the uploads that carry large messages, and the rows and results of large transactions, in parts.
//
// An upload is replicated state. Its parts are stored in payload files, each located by a store.RowPart row. The commit publishes a record
// that names the upload instead of holding a body. Parts bypass all caches, so a node's memory does not grow with their size.
//
// The next checkpoint deletes the parts of an upload that was aborted or whose commit was a duplicate. A message's parts are deleted when
// it expires (RowLargeExpiry), with its topic, or some time after it is removed (RowLarge).
package upload
