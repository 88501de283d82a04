package held

import (
	"bytes"
	"slices"
	"strings"
)

const (
	sidekiqPrefix = "queue:"
	rqPrefix      = "rq:queue:"
	hueyPrefix    = "huey.redis."
	celeryDefault = "celery"
	digits        = "0123456789"
)

// fetches reports whether a pop is the one with which a worker of Sidekiq, RQ, Resque or Huey fetches a job. For Celery, see
// isCelery. It goes by the whole form of a command, because any other list may be a lock or a semaphore, which must not
// repeat an element. It has no state, so a node that a worker has only just turned to holds its first pop.
func fetches(name string, args [][]byte) bool {
	switch name {
	case "lpop":
		return len(args) == 2 && queuePrefix(args[1]) != nil // Resque, and RQ in a burst
	case "blpop":
		return isRQ(args[1 : len(args)-1])
	case "brpop", "bzpopmin":
		return all(args[1:len(args)-1], isHuey) || isSidekiq(args)
	case "rpop", "zpopmin":
		return isHuey(args[1])
	}
	return false
}

func all(keys [][]byte, is func(key []byte) bool) bool {
	return !slices.ContainsFunc(keys, func(key []byte) bool { return !is(key) })
}

// A Worker is what the form of a pop tells about its client.
type Worker struct {
	// unrecorded is set if it runs a job without writing first, so that repeating the job would only prolong an overload.
	unrecorded bool
	// guessed is set if only the names of the keys suggest RQ or Resque. Any program may use such names, with any library.
	guessed bool
}

// WorkerOf returns the Worker of a pop.
func WorkerOf(args [][]byte) Worker {
	guessed := bytes.EqualFold(args[0], []byte("lpop")) && fetches("lpop", args) ||
		bytes.EqualFold(args[0], []byte("blpop")) && fetches("blpop", args)
	return Worker{unrecorded: isSidekiq(args), guessed: guessed}
}

// isSidekiq reports whether a command is the pop of a Sidekiq worker, whose timeout is a constant.
func isSidekiq(args [][]byte) bool {
	isQueue := func(key []byte) bool { return prefixEnd(key, sidekiqPrefix) >= 0 }
	last := len(args) - 1
	return bytes.EqualFold(args[0], []byte("brpop")) && string(args[last]) == "2" && all(args[1:last], isQueue)
}

func isHuey(key []byte) bool { return bytes.HasPrefix(key, []byte(hueyPrefix)) }

// isRQ reports whether the keys of a BLPOP are the queues of an RQ worker. With an RQ_KEY_PREFIX there must be several: a lock
// or a semaphore is one key, and the releases of RQ that have that setting take from a single queue with BLMOVE.
func isRQ(keys [][]byte) bool {
	prefix := queuePrefix(keys[0])
	return prefix != nil && (len(keys) > 1 || prefixEnd(prefix, rqPrefix) >= 0) &&
		all(keys, func(key []byte) bool { return bytes.HasPrefix(key, prefix) })
}

// queuePrefix returns the PREFIX:queue: with which the key of a queue of RQ or Resque begins, or nil.
func queuePrefix(key []byte) []byte {
	if _, name, ok := bytes.Cut(key, []byte(":queue:")); ok {
		return key[:len(key)-len(name)]
	}
	return nil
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
	has := func(want []byte) bool {
		return slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, want) })
	}
	if separator := bytes.TrimRight(last[len(queue):], digits); len(separator) == 1 {
		return has(queue) && has(slices.Concat(queue, separator, []byte("9"))) // any list can end like another priority
	}
	return has(queue)
}

// takesReplies reports whether a list of Celery has the replies to one process's remote control or RPC calls. It is named by a UUID.
func takesReplies(key []byte) bool {
	const uuidBytes = 36
	queue := withoutPriority(key)
	id := queue[max(len(queue)-uuidBytes, 0):]
	return bytes.HasSuffix(queue, []byte(".pidbox")) || len(id) == uuidBytes && id[8] == '-' && id[13] == '-' && id[18] == '-' && id[23] == '-'
}

// withoutPriority cuts a number of up to three digits from a key, with Celery's default separator or a punctuation mark.
func withoutPriority(key []byte) []byte {
	n := len(bytes.TrimRight(key, digits))
	if n < 1 || n == len(key) || n < len(key)-3 {
		return key
	}
	if queue, ok := bytes.CutSuffix(key[:n], []byte("\x06\x16")); ok {
		return queue
	}
	if strings.IndexByte(":-_./|#", key[n-1]) >= 0 {
		return key[:n-1]
	}
	return key
}
