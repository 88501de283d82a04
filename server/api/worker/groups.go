package worker

import (
	"regexp"
	"slices"
	"sync"
)

// validGroup keeps a wrong name from failing the receives of other groups.
var validGroup = regexp.MustCompile(`^[\w-]+$`)

// Groups lets the cluster create the new groups of the workers that share it together. Otherwise the first could acknowledge
// a message, and the next be refused for running that again. The zero value is ready to use.
type Groups struct {
	mu sync.Mutex
	// running has the workers that name no start.
	running []*Worker
}

// join adds a worker until leave is called.
func (g *Groups) join(w *Worker) (leave func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !w.Latest && !w.Earliest && validGroup.MatchString(w.Group) {
		g.running = append(g.running, w)
	}
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.running = slices.DeleteFunc(g.running, func(other *Worker) bool { return other == w })
	}
}

// beside returns the other groups of a worker's topic.
func (g *Groups) beside(w *Worker) (names []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, other := range g.running {
		if other.Topic == w.Topic && other.Group != w.Group {
			names = append(names, other.Group)
		}
	}
	return names
}
