package jobqueues

import (
	"strconv"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

const (
	// elementsPerRead is the size of a page of a collection. Writes wait while it is read.
	elementsPerRead = 100
	// A collection of jobs is read only up to these sizes. The first is the default size of Sidekiq's dead set.
	jobsReadMax     = 10_000
	jobBytesReadMax = 32 << 20
)

// keys reads one database. A read fails if the key has another type, is on the upstream, or has too large an element.
type keys struct {
	*Options
	db  uint8
	now time.Time
	// tooMany is set when a registry of queues was not read to its end.
	tooMany bool
	// celeryDelayed caches readCeleryDelayed by key prefix.
	celeryDelayed map[string]celeryETAs
	// histories are those of the lists that this count has read, and lastHistories those of the one before.
	histories, lastHistories map[string]listHistory
}

// recently is the time after which a failure is recent.
func (k *keys) recently() time.Time { return k.now.Add(-wire.RecentFailure) }

func (k *keys) onUpstream(key string) bool {
	return k.OnUpstream != nil && k.OnUpstream(int(k.db), key)
}

func (k *keys) call(command, key string, args ...string) (kv.Value, bool) {
	if k.onUpstream(key) {
		return kv.Null, false
	}
	// With this Max, the engine refuses a read that would need a snapshot.
	q := query.Call{DB: k.db, Args: append([]string{command, key}, args...), Max: limits.StepWorkMax}
	a, err := query.With(k.Node.StaleQuery, q)
	if err != nil {
		return kv.Null, false
	}
	reply, err := kv.Decode(a.Value)
	return reply, err == nil && reply.Type != kv.TypeError
}

// count runs a command that replies with an integer.
func (k *keys) count(command, key string, args ...string) count {
	if reply, ok := k.call(command, key, args...); ok {
		return new(reply.Int)
	}
	return nil
}

// is reports whether a command replies with a positive integer.
func (k *keys) is(command, key string, args ...string) bool {
	return positive(k.count(command, key, args...))
}

// text runs a command that replies with a string or null.
func (k *keys) text(command, key string, args ...string) (string, bool) {
	reply, ok := k.call(command, key, args...)
	return string(reply.Bytes), ok && !reply.IsNull()
}

// texts runs a command that replies with an array of strings. A null is returned as "", and a failure as nil.
func (k *keys) texts(command, key string, args ...string) []string {
	reply, ok := k.call(command, key, args...)
	if !ok {
		return nil
	}
	return textsOf(reply.Items)
}

func textsOf(items []kv.Value) []string {
	texts := make([]string, len(items))
	for i := range items {
		texts[i] = string(items[i].Bytes)
	}
	return texts
}

// fields returns one value for each field of a hash, "" for those that it cannot read.
func (k *keys) fields(key string, names ...string) []string {
	if values := k.texts("hmget", key, names...); values != nil {
		return values
	}
	return make([]string, len(names))
}

// members returns the members of a set that lists queues or processes, up to about queuesMax.
func (k *keys) members(key string) (members []string, ok bool) {
	for cursor := "0"; len(members) < queuesMax; {
		reply, ok := k.call("sscan", key, cursor, "count", strconv.Itoa(elementsPerRead))
		if !ok {
			return nil, false
		}
		members = append(members, textsOf(reply.Items[1].Items)...)
		cursor = string(reply.Items[0].Bytes)
		if cursor == "0" {
			return members, true
		}
	}
	k.tooMany = true
	return members, false
}

// eachInHash calls visit for the value of each field. It reports whether it has visited all, and visit has accepted them.
func (k *keys) eachInHash(key string, visit func(value []byte) bool) bool {
	if n := k.count("hlen", key); n == nil || *n > jobsReadMax {
		return false
	}
	for cursor, read := "0", 0; read < jobBytesReadMax; {
		reply, ok := k.call("hscan", key, cursor, "count", strconv.Itoa(elementsPerRead))
		if !ok {
			return false
		}
		for pairs := reply.Items[1].Items; len(pairs) > 1; pairs = pairs[2:] {
			read += len(pairs[1].Bytes)
			if !visit(pairs[1].Bytes) {
				return false
			}
		}
		cursor = string(reply.Items[0].Bytes)
		if cursor == "0" {
			return true
		}
	}
	return false
}

// eachInSortedSet is eachInHash for the members of a sorted set.
func (k *keys) eachInSortedSet(key string, visit func(member []byte) bool) bool {
	return k.eachInRange("zcard", "zrange", key, visit)
}

// eachInList is eachInHash for the elements of a list.
func (k *keys) eachInList(key string, visit func(element []byte) bool) bool {
	return k.eachInRange("llen", "lrange", key, visit)
}

func (k *keys) eachInRange(lengthCommand, rangeCommand, key string, visit func(member []byte) bool) bool {
	n := k.count(lengthCommand, key)
	if n == nil || *n > jobsReadMax {
		return false
	}
	for first, read := 0, 0; first < int(*n); first += elementsPerRead {
		reply, ok := k.call(rangeCommand, key, strconv.Itoa(first), strconv.Itoa(first+elementsPerRead-1))
		if !ok || read >= jobBytesReadMax {
			return false
		}
		for _, member := range reply.Items {
			read += len(member.Bytes)
			if !visit(member.Bytes) {
				return false
			}
		}
	}
	return true
}
