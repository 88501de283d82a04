package cell_test

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

func testDebounce(t *testing.T, cells []*celltest.Cell, topic string) {
	edit := func(via int, warned bool, options ...option) string {
		m := message("edit", options...)
		m.Delay, m.DebounceKey = time.Hour, "document"
		id, at, err := cells[via].Send(t.Context(), topic, m, api.Default)
		check(t, err)
		equal(t, "the warning "+at.Warning, strings.Contains(at.Warning, "several cells"), warned)
		return id
	}
	replacedBy := func(id string) string {
		return get(cells[2].Timeline(t.Context(), topic, id, false)).must(t).ReplacedBy
	}
	first, second := edit(1, false), edit(2, false)
	equal(t, "in one cell", replacedBy(first), second)
	move(t, cells[0], topic, 1)
	third, fourth := edit(0, true), edit(2, true)
	equal(t, "across a move", replacedBy(second), "")
	equal(t, "after a move", replacedBy(third), fourth)
	spread(t, cells[0], topic)
	fifth, sixth := edit(0, true, keyed("document")), edit(2, true, keyed("document"))
	equal(t, "with a message key in a spread topic", replacedBy(fifth), sixth)
}

// A message that the topic rejects makes its cell's part of the batch go again, after the other cell has stored its part.
func testOvertaken(t *testing.T, cells []*celltest.Cell, topic string) {
	get(cells[0].CreateTopic(t.Context(), topic, api.Settings{"messageBytesMax": 100})).must(t)
	spread(t, cells[0], topic)
	var keyOf [3]string
	for _, key := range numbered(30) {
		keyOf[route.Placement{Open: []route.Cell{0, 1, 2}}.Hash(key)] = key
	}
	edit := func(cell int, series string) api.Message {
		m := message("edit", keyed(keyOf[cell]), delayed(time.Hour))
		m.DebounceKey, m.DebounceMaxWait = series, 2*time.Hour
		return m
	}
	publish := func(batch ...api.Message) []api.SentMessage {
		results, _, err := cells[0].SendBatch(t.Context(), topic, batch, api.Default)
		check(t, err)
		return results
	}
	timeline := func(m api.SentMessage) wire.Timeline {
		return get(cells[0].Timeline(t.Context(), topic, m.ID, false)).must(t)
	}
	waiting := publish(edit(1, "a"), edit(1, "b"), edit(2, "a"))
	sent := publish(edit(1, "a"), edit(1, "b"), edit(2, "a"), message(strings.Repeat("x", 101), keyed(keyOf[1])))
	equal(t, "replacement by the overtaken message", timeline(waiting[0]).ReplacedBy, "")
	equal(t, "its state", timeline(sent[0]).State, "delayed")
	equal(t, "replacement by a resent message of another series", timeline(waiting[1]).ReplacedBy, sent[1].ID)
	equal(t, "replacement by the later message", timeline(waiting[2]).ReplacedBy, sent[2].ID)
}
