package cell_test

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/wire"
)

func TestGroupsOfAllTopics(t *testing.T) {
	cells := celltest.Start(t, 3)
	for _, topic := range []string{"a", "b", "c"} {
		create(t, cells[0], topic, nil)
		get(cells[0].CreateGroup(t.Context(), topic, "h", wire.Start{}, nil)).must(t)
	}
	move(t, cells[0], "a", 2)
	spread(t, cells[0], "b")
	send(t, cells[0], "a", "x")
	onePerCell(t, cells, "b")
	for limit := 1; limit <= 7; limit++ {
		got := ""
		for after, more := "", true; more; {
			page := get(cells[1].AllGroups(t.Context(), after, limit)).must(t)
			for _, g := range page.Groups {
				got += fmt.Sprintf("%s/%s=%d ", g.Topic, g.Name, g.Depth)
			}
			after, more = page.Next, page.Next != ""
		}
		equal(t, fmt.Sprint("pages of ", limit), got, "a/g=1 a/h=1 b/g=3 b/h=3 c/g=0 c/h=0 ")
	}
}
