// Package refusals remembers the commands that were lately refused as unsupported or disabled, because clients often hide the error.
package refusals

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/compat/internal/commands/command"
)

const (
	// keptFor is how long a command stays listed after its last call.
	keptFor = 24 * time.Hour
	// unknownMax bounds the names that clients choose. The others are a fixed set, which these cannot displace.
	unknownMax   = 32
	nameBytesMax = 40
)

// probes are what client libraries and monitoring tools send to learn whether a server has a feature.
var probes = []string{"client|maint_notifications", "commandlog", "ft._list"}

// List is a prometheus.Collector. Its zero value is empty, and it is safe for concurrent use.
type List struct {
	mu      sync.Mutex
	entries map[string]entry
}

type entry struct {
	calls   uint64
	last    time.Time
	unknown bool
}

// Add notes a command that Tercet knows, named as in package advice.
func (l *List) Add(name string) { l.add(name, false) }

// AddUnknown notes a command or subcommand that is not in the catalog. suffix is "" or advice.InScript.
func (l *List) AddUnknown(args [][]byte, suffix string) {
	parent, word := "", args[0]
	if spec, badSub := command.Find(args); badSub {
		parent, word = spec.Name+"|", args[1]
	}
	if len(word) == 0 || len(word) > nameBytesMax || slices.ContainsFunc(word, func(b byte) bool { return b <= ' ' || b > '~' }) {
		return // no server has such a command
	}
	if name := parent + strings.ToLower(string(word)); !slices.Contains(probes, name) {
		l.add(name+suffix, advice.Missing(name) == "")
	}
}

func (l *List) add(name string, unknown bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.entries == nil {
		l.entries = map[string]entry{}
	}
	calls := l.entries[name].calls
	if calls == 0 && unknown {
		l.makeRoomLocked()
	}
	l.entries[name] = entry{calls + 1, time.Now(), unknown}
}

// makeRoomLocked drops the oldest of unknownMax names.
func (l *List) makeRoomLocked() {
	oldest, count := "", 0
	for name, e := range l.entries {
		if !e.unknown {
			continue
		}
		if count == 0 || e.last.Before(l.entries[oldest].last) {
			oldest = name
		}
		count++
	}
	if count >= unknownMax {
		delete(l.entries, oldest)
	}
}

// Reset empties the list.
func (l *List) Reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.entries)
}

// Recent returns the list in the order of the names.
func (l *List) Recent() (list []advice.Refusal) {
	l.each(func(name string, calls uint64) {
		list = append(list, advice.Refusal{Command: advice.Title(name), Calls: calls, Remedy: advice.Remedy(name)})
	})
	return list
}

func (l *List) each(f func(name string, calls uint64)) {
	l.mu.Lock()
	maps.DeleteFunc(l.entries, func(_ string, e entry) bool { return time.Since(e.last) >= keptFor })
	entries := maps.Clone(l.entries)
	l.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		f(name, entries[name].calls)
	}
}

var metric = prometheus.NewDesc(advice.RefusedMetric,
	"Calls of each Valkey command that was refused as unsupported or disabled within the last day.", []string{"command"}, nil)

// Describe implements prometheus.Collector.
func (l *List) Describe(out chan<- *prometheus.Desc) { out <- metric }

// Collect implements prometheus.Collector.
func (l *List) Collect(out chan<- prometheus.Metric) {
	l.each(func(name string, calls uint64) {
		out <- prometheus.MustNewConstMetric(metric, prometheus.GaugeValue, float64(calls), name)
	})
}
