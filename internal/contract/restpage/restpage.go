// Package restpage names the engine's query for the fields of stream entries that have been delivered.
package restpage

// QueryKind loads the Field of a StreamQuery into the only element of Answer.Stream.Reads. It also finds the entries that have left their stream
// since, until a checkpoint deletes them and they become Deleted. It needs feature level 7.
const QueryKind = 79
