package cell_test

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/app/cell/celltest"
	"tercet.dev/tercet/internal/app/client"
)

func testDebounce(t *testing.T, cells []*celltest.Cell, topic string) {
	edit := func(via int, warned bool, options ...option) string {
		m := message("edit", options...)
		m.Delay, m.DebounceKey = time.Hour, "document"
		id, at, err := cells[via].Send(t.Context(), topic, m, client.Default)
		check(t, err)
		equal(t, "the warning "+at.Warning, strings.Contains(at.Warning, "several cells"), warned)
		return id
	}
	replacedBy := func(id string) string { return get(cells[2].Story(t.Context(), topic, id, false)).must(t).ReplacedBy }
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
