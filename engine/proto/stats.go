package proto

import (
	"time"

	"tercet.dev/tercet/engine/kv"
)

// TopicStats are the counters of a topic and of its groups.
type TopicStats struct {
	Name        string
	Incarnation uint64
	// Published counts all messages ever published, Delayed those that are not visible yet.
	Published, Delayed uint64
	Paused             bool
	// Groups are sorted by name.
	Groups []GroupInfo
}

// ConsumerStats describes one consumer of a group.
type ConsumerStats struct {
	// Name is a Valkey consumer's name or, with HTTP set, a token name, client address or subscription ID.
	Name string
	HTTP bool
	// Inflight counts the messages it holds. LastAt is its latest activity in Unix ms.
	Inflight uint64
	LastAt   int64
}

// Keyspace holds statistics about all keys.
type Keyspace struct {
	// Keys counts the keys of all types and databases, and Expiring those with a TTL. TTL is the average over a sample of up to 1,000 of
	// them.
	Keys, Expiring int
	TTL            time.Duration
	// Expired counts the keys whose deadline has passed since this engine was opened.
	Expired uint64
	// DBs has the counts of each database.
	DBs [kv.Databases]DatabaseSize
}

// DatabaseSize counts the keys of one database, and those of them that expire.
type DatabaseSize struct{ Keys, Expiring int }

// DiskUsage is what the engine keeps on disk, in bytes.
type DiskUsage struct {
	// Live estimates the size of the Valkey keys and the live messages. It reflects removals within two minutes.
	Live uint64
	// Stored is the size of the payload files (packs) and of Pebble. It includes only those WAL segments that packs link to.
	Stored uint64
}
