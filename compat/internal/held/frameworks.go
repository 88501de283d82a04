package held

import (
	"bytes"
	"slices"
	"sync"
)

const (
	sidekiqPrefix = "queue:"
	rqPrefix      = "rq:queue:"
	resquePrefix  = "resque:queue:"
	hueyPrefix    = "huey.redis."
	celeryDefault = "celery"

	// prefixesMax and prefixBytesMax bound what a node learns from heartbeats.
	prefixesMax    = 256
	prefixBytesMax = 256
)

// An owner is the framework whose queues have a key prefix.
type owner uint8

const (
	nobody owner = iota
	rq
	resque
)

// frameworks recognises the pops of the workers of Sidekiq, Celery, RQ, Resque and Huey. It goes by the whole form of a
// command, because any other list may be a lock or a semaphore, which must not repeat an element.
type frameworks struct {
	mu sync.Mutex
	// prefixes has the owner of each PREFIX:queue: of the RQ and Resque workers that have used this node.
	prefixes map[string]owner
}

// fetches reports whether a pop is the one with which a worker fetches a job. For Celery, see isCelery.
func (f *frameworks) fetches(name string, args [][]byte) bool {
	var keys [][]byte
	switch name {
	case "lpop", "rpop", "zpopmin":
		keys = args[1:2]
	case "blpop", "brpop", "bzpopmin":
		keys = args[1 : len(args)-1]
	default:
		return false
	}
	all := func(is func(key []byte) bool) bool {
		return !slices.ContainsFunc(keys, func(key []byte) bool { return !is(key) })
	}
	switch name {
	case "lpop":
		return f.ownerOf(keys[0]) != nobody
	case "blpop":
		return all(func(key []byte) bool { return f.ownerOf(key) == rq })
	case "brpop":
		return all(isHuey) || isSidekiq(args)
	}
	return all(isHuey)
}

// isSidekiq reports whether a command is the pop of a Sidekiq worker, whose timeout is a constant.
func isSidekiq(args [][]byte) bool {
	other := func(key []byte) bool { return prefixEnd(key, sidekiqPrefix) < 0 }
	last := len(args) - 1
	return bytes.EqualFold(args[0], []byte("brpop")) && string(args[last]) == "2" && !slices.ContainsFunc(args[1:last], other)
}

func isHuey(key []byte) bool { return bytes.HasPrefix(key, []byte(hueyPrefix)) }

// noteHeartbeat learns an RQ_KEY_PREFIX or a namespace of Resque from an HSET, if that is a worker's heartbeat.
// The pop alone looks like that of any program with several queues.
func (f *frameworks) noteHeartbeat(key, field []byte) {
	const resqueHeartbeats = ":workers:heartbeat"
	framework, end := nobody, -1
	switch {
	case string(field) == "last_heartbeat":
		framework, end = rq, bytes.LastIndex(key, []byte(":worker:"))
	case bytes.HasSuffix(key, []byte(resqueHeartbeats)):
		framework, end = resque, len(key)-len(resqueHeartbeats)
	}
	if end < 0 || end > prefixBytesMax {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.prefixes) < prefixesMax {
		f.prefixes[string(key[:end])+":queue:"] = framework
	}
}

// ownerOf tells a queue of RQ from one of Resque and from other keys.
func (f *frameworks) ownerOf(key []byte) owner {
	end := queuePrefixEnd(key)
	switch {
	case end < 0:
		return nobody
	case prefixEnd(key, rqPrefix) == end:
		return rq
	case prefixEnd(key, resquePrefix) == end:
		return resque
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.prefixes[string(key[:end])]
}

// queuePrefixEnd returns where the name of a queue of RQ or Resque begins in its key, or -1.
func queuePrefixEnd(key []byte) int {
	if end := prefixEnd(key, rqPrefix); end >= 0 {
		return end
	}
	if _, name, ok := bytes.Cut(key, []byte(":queue:")); ok {
		return len(key) - len(name)
	}
	return -1
}

// prefixEnd returns where a framework's prefix ends in a key, or -1. A namespace may precede it.
func prefixEnd(key []byte, prefix string) int {
	i := bytes.Index(key, []byte(prefix))
	if i < 0 || i > 0 && key[i-1] != ':' {
		return -1
	}
	return i + len(prefix)
}

// isCelery reports whether keys are queues followed by the lists of their priorities.
func isCelery(keys [][]byte) bool {
	last := keys[len(keys)-1]
	queue := withoutPriority(last)
	if len(queue) == len(last) {
		return len(keys) == 1 && string(last) == celeryDefault
	}
	if last[len(queue)] == ':' && last[len(last)-1] != '9' { // any list can end like that, so only the lowest priority counts
		return false
	}
	return slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, queue) })
}

// takesReplies reports whether a list of Celery has the replies to one process's remote control or RPC calls. It is named by a UUID.
func takesReplies(key []byte) bool {
	const uuidBytes = 36
	queue := withoutPriority(key)
	id := queue[max(len(queue)-uuidBytes, 0):]
	return bytes.HasSuffix(queue, []byte(".pidbox")) || len(id) == uuidBytes && id[8] == '-' && id[13] == '-' && id[18] == '-' && id[23] == '-'
}

// withoutPriority cuts a digit from a key, with Celery's default separator or the usual alternative.
func withoutPriority(key []byte) []byte {
	if n := len(key) - 1; n > 0 && '0' <= key[n] && key[n] <= '9' {
		for _, separator := range [...]string{"\x06\x16", ":"} {
			if queue, ok := bytes.CutSuffix(key[:n], []byte(separator)); ok {
				return queue
			}
		}
	}
	return key
}
