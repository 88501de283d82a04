package held

import (
	"bytes"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/engine/kv"
)

const (
	// suggestedFor is how long a pattern is suggested after its last pop began.
	suggestedFor   = time.Hour
	suggestionsMax = 256
	queueBytesMax  = 256
)

// Unheld finds the queues of Sidekiq, Celery, RQ and Resque that the setting does not cover. It recognises a worker by the whole form of
// its pop, because any other list may be a lock. It is a prometheus.Collector.
type Unheld struct {
	setting *Setting

	mu        sync.Mutex
	byPattern map[string]*suggestion
	// prefixes has the framework for each PREFIX:queue: of the RQ and Resque workers that have used this node.
	prefixes map[string]string
}

type suggestion struct {
	framework string
	// key was last popped at that time.
	key []byte
	at  time.Time
}

// Observe takes a command. row may be nil.
func (u *Unheld) Observe(row *kv.Command, args [][]byte) {
	if row == nil {
		return
	}
	if row.Name == "hset" && len(args) == 4 {
		u.noteHeartbeat(args[1], args[2])
	}
	framework, keys := recognise(row.Name, args, u.ownerOf)
	for _, key := range keys {
		if len(key) <= queueBytesMax && !u.setting.Current().Covers(key) && (framework != celery || !takesReplies(key)) {
			u.suggest(framework, key)
		}
	}
}

const (
	sidekiq, sidekiqPrefix = "Sidekiq", "queue:"
	rq, rqPrefix           = "RQ", "rq:queue:"
	resque, resquePrefix   = "Resque", "resque:queue:"
	celery, celeryDefault  = "Celery", "celery"
)

// recognise returns the framework whose workers send a command, and its keys. BRPOP needs no ownerOf.
func recognise(name string, args [][]byte, ownerOf func(key []byte) string) (framework string, keys [][]byte) {
	switch name {
	case "lpop":
		keys = args[1:2]
	case "blpop", "brpop":
		keys = args[1 : len(args)-1]
	default:
		return "", nil
	}
	all := func(is func(key []byte) bool) bool {
		return !slices.ContainsFunc(keys, func(key []byte) bool { return !is(key) })
	}
	isSidekiq := func(key []byte) bool { return prefixEnd(key, sidekiqPrefix) >= 0 }
	isRQ := func(key []byte) bool { return ownerOf(key) == rq }
	switch {
	case name != "brpop" && all(isRQ):
		return rq, keys
	case name == "lpop" && ownerOf(keys[0]) == resque:
		return resque, keys
	case name == "brpop" && isCelery(keys):
		return celery, keys
	case name == "brpop" && string(args[len(args)-1]) == "2" && all(isSidekiq): // its timeout is a constant
		return sidekiq, keys
	}
	return "", nil
}

// noteHeartbeat learns an RQ_KEY_PREFIX or a namespace of Resque from an HSET, if that is a worker's heartbeat.
// The pop alone looks like that of any program with several queues.
func (u *Unheld) noteHeartbeat(key, field []byte) {
	const resqueHeartbeats = ":workers:heartbeat"
	framework, end := "", -1
	switch {
	case string(field) == "last_heartbeat":
		framework, end = rq, bytes.LastIndex(key, []byte(":worker:"))
	case bytes.HasSuffix(key, []byte(resqueHeartbeats)):
		framework, end = resque, len(key)-len(resqueHeartbeats)
	}
	if end < 0 || end > queueBytesMax {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.prefixes) < suggestionsMax {
		u.prefixes[string(key[:end])+":queue:"] = framework
	}
}

// ownerOf returns RQ or Resque for a queue of theirs, and otherwise "".
func (u *Unheld) ownerOf(key []byte) (framework string) {
	end := queuePrefixEnd(key)
	switch {
	case end < 0:
		return ""
	case prefixEnd(key, rqPrefix) == end:
		return rq
	case prefixEnd(key, resquePrefix) == end:
		return resque
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.prefixes[string(key[:end])]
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

// appendPattern appends a pattern that covers a framework's key.
func appendPattern(b []byte, framework string, key []byte) []byte {
	switch queue := withoutPriority(key); {
	case framework == sidekiq:
		return append(appendLiteral(b, key[:prefixEnd(key, sidekiqPrefix)]), '*')
	case framework == rq || framework == resque:
		return append(appendLiteral(b, key[:queuePrefixEnd(key)]), '*')
	case string(queue) == celeryDefault:
		return append(b, celeryDefault+"*"...)
	case len(queue) < len(key): // not a star: the name of a lock can begin with that of a queue
		return append(appendLiteral(b, key[:len(key)-1]), "[0-9]"...)
	}
	return appendLiteral(b, key)
}

// appendLiteral escapes text for a pattern. The setting cannot have white space, so a wildcard stands for all but visible ASCII.
func appendLiteral(b, text []byte) []byte {
	for _, c := range text {
		switch {
		case c <= ' ' || c > '~':
			b = append(b, '?')
		case c == '*' || c == '?' || c == '[' || c == '\\':
			b = append(b, '\\', c)
		default:
			b = append(b, c)
		}
	}
	return b
}

func (u *Unheld) suggest(framework string, key []byte) {
	pattern := appendPattern(make([]byte, 0, 64), framework, key)
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.byPattern[string(pattern)]
	if s == nil {
		if len(u.byPattern) >= suggestionsMax || len(pattern) == 0 {
			return
		}
		s = &suggestion{framework: framework}
		u.byPattern[string(pattern)] = s
	}
	s.key, s.at = append(s.key[:0], key...), time.Now()
}

// suggestions returns the framework of each pattern that a value of the setting lacks.
func (u *Unheld) suggestions(current *Patterns) map[string]string {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.byPattern, func(_ string, s *suggestion) bool { return time.Since(s.at) >= suggestedFor || current.Covers(s.key) })
	frameworks := map[string]string{}
	for pattern, s := range u.byPattern {
		frameworks[pattern] = s.framework
	}
	return frameworks
}

var (
	unheldMetric = prometheus.NewDesc(advice.UnheldMetric,
		"A pattern that at-least-once-pops lacks for queues that workers have popped in the last hour.", []string{"framework", "pattern"}, nil)
	heldMetric = prometheus.NewDesc(advice.HeldMetric,
		"The value of at-least-once-pops, quoted, while it lacks a pattern.", []string{"patterns"}, nil)
)

// Describe implements prometheus.Collector.
func (u *Unheld) Describe(out chan<- *prometheus.Desc) {
	out <- unheldMetric
	out <- heldMetric
}

// Collect implements prometheus.Collector.
func (u *Unheld) Collect(out chan<- prometheus.Metric) {
	current := u.setting.Current()
	suggestions := u.suggestions(current)
	for pattern, framework := range suggestions {
		out <- prometheus.MustNewConstMetric(unheldMetric, prometheus.GaugeValue, 1, framework, pattern)
	}
	if len(suggestions) > 0 {
		out <- prometheus.MustNewConstMetric(heldMetric, prometheus.GaugeValue, 1, strconv.Quote(current.String()))
	}
}
