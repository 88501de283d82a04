//go:build !portable

package cost

import (
	"errors"
	"slices"
	"time"

	"tercet.dev/tercet/test/harness"
)

const (
	// samples is the number of samples of each counter. One sample is the counter's increase across one request.
	samples = 30
	// sampleTimeMax is the duration above which a sample is discarded. Heartbeats are at least 50 ms apart, so most
	// shorter samples contain none.
	sampleTimeMax = 20 * time.Millisecond
	// requestsMax bounds the requests for one source, including those of discarded samples.
	requestsMax = 90
)

var errBusy = errors.New("the machine is too busy to tell a request from background work")

// A distribution is the samples of one counter in ascending order.
type distribution []int

// count estimates the cost of the request alone. Background work only adds, but a rare sample is too low because part
// of its request's work fell into the next one.
func (d distribution) count() int { return d[len(d)/10] }

func (d distribution) median() int { return d[len(d)/2] }

// A sampler measures requests while the roles of the nodes stay the same.
type sampler struct {
	cluster   *cluster
	leader    *harness.Node
	followers []*harness.Node
	// counted are the followers whose counters are summed.
	counted []*harness.Node
}

// measure returns a distribution for each of the source's counters, without the cost of reading them.
func (s sampler) measure(src source, send request) ([]distribution, error) {
	all, err := s.sample(src, send)
	if err != nil || !src.selfCounting {
		return all, err
	}
	overhead, err := s.sample(src, func() error { return nil })
	for i := range overhead {
		for j := range all[i] {
			all[i][j] -= overhead[i].count()
		}
	}
	return all, err
}

func (s sampler) sample(src source, send request) ([]distribution, error) {
	all := make([]distribution, len(src.counters))
	var before []int
	var began time.Time
	for range requestsMax {
		if err := send(); err != nil {
			return nil, err
		}
		// A response may need only one follower. Follow the entry to both, and their responses back.
		if err := waitIdle(s.leader, s.followers[0], s.followers[1], s.leader); err != nil {
			return nil, err
		}
		now := time.Now()
		after, err := src.read(s.cluster, s.leader, s.counted)
		if err != nil {
			return nil, err
		}
		if before != nil && time.Since(began) <= sampleTimeMax {
			for i := range all {
				all[i] = append(all[i], after[i]-before[i])
			}
		}
		if len(all[0]) == samples {
			for _, d := range all {
				slices.Sort(d)
			}
			return all, nil
		}
		before, began = after, now
	}
	return nil, errBusy
}
