package jobqueues

import (
	_ "embed" // for the script
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

//go:embed bull_retry.lua
var bullMQScript string

// A bullMQRange is a range of versions whose Job.retry does the same. test/frameworks compares both ends of each.
type bullMQRange struct {
	first, last []int
	// pausedList is set if a paused queue has its jobs in a list of their own, and priorities if a retried job keeps its priority.
	pausedList, priorities bool
}

var bullMQRanges = []bullMQRange{
	{first: []int{5, 34, 0}, last: []int{5, 81, 6}, pausedList: true},
	{first: []int{6, 0, 0}, last: []int{6, 3, 13}},
	{first: []int{6, 3, 15}, last: []int{6, 9, 14}, priorities: true},
}

// bullMQRangeOf takes the version that a Queue writes when it connects. It returns nil if that is not tested.
func bullMQRangeOf(version string) *bullMQRange {
	const format = "bullmq:%d.%d.%d"
	v := make([]int, 3)
	if _, err := fmt.Sscanf(version, format, &v[0], &v[1], &v[2]); err != nil || fmt.Sprintf(format, v[0], v[1], v[2]) != version {
		return nil
	}
	for i, r := range bullMQRanges {
		if slices.Compare(r.first, v) <= 0 && slices.Compare(v, r.last) <= 0 {
			return &bullMQRanges[i]
		}
	}
	return nil
}

func bullMQRetrier(k *keys, root, _ string) retrier {
	version := k.fields(root+":meta", "version")[0]
	tested := bullMQRangeOf(version)
	switch {
	case version == "":
		return retrier{refusal: "the queue does not record its version of BullMQ"}
	case tested == nil:
		return retrier{refusal: fmt.Sprintf("Tercet's retry is not tested with the queue's version, %q", cut(version, 64))}
	}
	t := retrier{script: bullMQScript}
	t.args = []string{version, strconv.FormatBool(tested.pausedList), strconv.FormatBool(tested.priorities)}
	for suffix := range strings.FieldsSeq("meta failed wait paused active prioritized pc marker events") {
		t.keys = append(t.keys, root+":"+suffix)
	}
	t.prepare = func(r *record) (input, string) {
		key := root + ":" + r.ID
		fields := k.fields(key, "opts", "parentKey", "parent")
		var options struct{ LIFO bool }
		switch {
		case fields[1] != "" || fields[2] != "":
			return input{}, "the job has a parent"
		case len(r.ID) > searchBytesMax || json.Unmarshal([]byte(fields[0]), &options) != nil:
			return input{}, "the job's ID is too long, or its options cannot be read"
		}
		return input{[]string{key}, []string{r.ID, r.score, strconv.FormatBool(options.LIFO)}}, ""
	}
	return t
}
