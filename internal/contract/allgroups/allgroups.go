// Package allgroups names the engine's query for the consumer groups of all topics.
package allgroups

// QueryKind lists up to Query.Max groups, sorted by topic and name, that follow the group Query.After of Query.Topic.
// A node of 0.5.0 or earlier responds with bad_request.
const QueryKind = 59
