package limits

// OutboxPrefix begins the names of the topics that hold other regions' deferred messages. It is not a valid name in the queue
// protocol, and Valkey clients of a node with neighbours may not use keys that begin with it.
const OutboxPrefix = "tercet:deferred:"

// MeterSubject names the request with which a leader counts the use of tokens against their limits.
const MeterSubject = "token use"

// OriginHeader is the stored header that identifies a message from another region. From feature level 5,
// a message with one origin and idempotency key is stored once, even if its topic is purged or deleted in
// between. Consumers do not see it.
const OriginHeader = "tercet-origin"
