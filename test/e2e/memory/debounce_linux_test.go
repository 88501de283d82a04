//go:build integration && !portable

package memory

import (
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
)

// debounce publishes n messages with that many keys before a restart, and a million after it.
func debounce(t *testing.T, n, keys int) {
	q := startQueue(t, 1, "{}")
	edit := func(i int) api.Message { return api.Message{DebounceKey: strconv.Itoa(i % keys), Delay: time.Hour} }
	q.publish(n, edit)
	q.restart()
	q.publish(1_000_000, func(i int) api.Message { return edit(7919 * i) }) // a prime scatters the replacements over the stored batches
	q.logPeaks("after the replacements")
	topic, err := q.client.Topic(t.Context(), "t")
	q.must(err)
	if topic.Delayed != uint64(keys) {
		t.Errorf("%d messages wait for %d keys", topic.Delayed, keys)
	}
	q.cluster.EqualHashes()
}

func TestMillionDebounceKeys(t *testing.T) { debounce(t, scaled(1_000_000), scaled(1_000_000)) }

func TestMillionPublishesToOneDebounceKey(t *testing.T) { debounce(t, scaled(1_000_000), 1) }
