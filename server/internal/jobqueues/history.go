package jobqueues

import (
	"slices"
	"strconv"
	"time"
)

// A listHistory dates the jobs of a list that is pushed on the left, and whose elements have no time.
//
// Each count remembers the newest jobs. The next finds how far they have moved, which is the number of pushes since.
// If the list is longer than the number of pushes since some count, one of its jobs is at least as old as that count.
// A push during a count is seen twice, which only lowers the age.
type listHistory struct {
	length int64
	// newest has the fingerprints of the leftmost elements.
	newest []uint64
	// samples are earlier counts that some job still predates, oldest first.
	samples []sample
}

type sample struct {
	at          time.Time
	pushedSince int64
}

const (
	// newestMax is the length of listHistory.newest. A search for them reads every newestMax-th element, probesMax times.
	newestMax = 32
	probesMax = 1000
	// sampleResolution spaces the samples by that fraction of the age, so that their number grows with its logarithm.
	sampleResolution = 16
)

// listSince returns a time since which one of a list's jobs has waited, or zero if it knows none.
func (k *keys) listSince(key string, length int64) time.Time {
	if k.histories == nil { // the search only asks whether there is a queue
		return time.Time{}
	}
	h, read := k.histories[key]
	if !read {
		h = k.lastHistories[key].next(k, key, length)
		k.histories[key] = h
	}
	if since := h.samples[0].at; since.Before(k.now) {
		return since
	}
	return time.Time{}
}

// next continues a history, which may be empty. The length must have been read first.
func (h listHistory) next(k *keys, key string, length int64) listHistory {
	next := listHistory{length: length}
	elements := k.texts("lrange", key, "0", strconv.Itoa(newestMax-1))
	if elements == nil { // they are too large for one read
		elements = k.texts("lrange", key, "0", "0")
	}
	for _, element := range elements {
		next.newest = append(next.newest, undatedJob(element).fingerprint)
	}
	// There were at least as many pushes as the list has grown, unless a worker has put jobs back on the right.
	grown := max(length-h.length, 0)
	pushed, found := h.find(k, key, grown, length)
	if !found {
		pushed, found = h.find(k, key, 0, grown)
	}
	for _, s := range h.samples {
		s.pushedSince += pushed
		if found && s.pushedSince < length {
			next.samples = append(next.samples, s)
		}
	}
	if s := next.samples; len(s) == 0 || k.now.Sub(s[len(s)-1].at) > k.now.Sub(s[0].at)/sampleResolution {
		next.samples = append(s, sample{at: k.now})
	}
	return next
}

// find searches the indexes [from, to) for the jobs that were the newest, and returns how far they have moved.
func (h listHistory) find(k *keys, key string, from, to int64) (moved int64, found bool) {
	stride, bytes := int64(len(h.newest)), 0
	for probe := int64(0); probe < probesMax && stride > 0 && from < to && bytes < jobBytesReadMax; probe++ {
		index := min(from+probe*stride, to-1)
		element, _ := k.text("lindex", key, strconv.FormatInt(index, 10))
		if was := int64(slices.Index(h.newest, undatedJob(element).fingerprint)); was >= 0 && was <= index {
			return index - was, true
		}
		bytes += len(element)
		if index == to-1 {
			break
		}
	}
	return 0, false
}
