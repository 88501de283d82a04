package declared

import (
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	// waitingFor is how long a refusal is remembered. A waiting worker with a free slot asks again at least every 5 s.
	waitingFor = 15 * time.Second
	// waitingMax bounds the metric's series.
	waitingMax = 100
)

var waitingDesc = prometheus.NewDesc("tercet_waiting_handler",
	"1 while this node refuses a worker a new group, which would run the messages again that the group finished_by has acknowledged.",
	[]string{"topic", "group", "finished_by"}, nil)

// waiting has the groups that this node has lately refused to create.
type waiting struct {
	mu       sync.Mutex
	refusals map[[2]string]refusal
}

type refusal struct {
	at       time.Time
	finisher string
}

func (w *waiting) note(topic, group, finisher string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.refusals == nil {
		w.refusals = map[[2]string]refusal{}
	}
	w.forgetOld()
	key := [2]string{topic, group}
	if _, known := w.refusals[key]; known || len(w.refusals) < waitingMax {
		w.refusals[key] = refusal{time.Now(), finisher}
	}
}

func (w *waiting) forgetOld() {
	maps.DeleteFunc(w.refusals, func(_ [2]string, r refusal) bool { return time.Since(r.at) > waitingFor })
}

// Describe implements prometheus.Collector.
func (r *Registry) Describe(out chan<- *prometheus.Desc) { out <- waitingDesc }

// Collect implements prometheus.Collector.
func (r *Registry) Collect(out chan<- prometheus.Metric) {
	r.waiting.mu.Lock()
	r.waiting.forgetOld()
	refusals := maps.Clone(r.waiting.refusals)
	r.waiting.mu.Unlock()
	for key, refused := range refusals {
		if _, guarded := r.Resolve(key[0], key[1]); guarded {
			// A Valkey client's group can have any bytes as its name.
			out <- prometheus.MustNewConstMetric(waitingDesc, prometheus.GaugeValue, 1, key[0], key[1], strings.ToValidUTF8(refused.finisher, "?"))
		}
	}
}
