//go:build integration

package cells

import (
	"fmt"
	"strings"
	"testing"
)

func TestJobsAreFoundAndChangedInTheirCells(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", "{}")
	var ids []string
	for i := range 4 {
		if i == 2 {
			root.move("t", 1)
		}
		root.publish("t", fmt.Sprint(i))
		id, _ := root.reject("t")
		ids = append(ids, id)
	}
	for i, id := range ids {
		elsewhere := in.at(1 - i/2)
		equal(t, "the topic of "+id, strings.Contains(elsewhere.ok("GET /v1/messages/"+id, "").body, `"topic":"t"`), true)
		elsewhere.ok("POST /v1/topics/t/groups/g/messages/"+id+"/retry", "")
	}
	equal(t, "ready", root.group("t", "g").Ready, 4)
	root.ok("POST /v1/topics/t/groups/g/messages/"+ids[3]+"/cancel", "")
	all := root.ok("POST /v1/topics/t/groups/g/cancel", `{"messageIds":["`+strings.Join(ids, `","`)+`"]}`)
	equal(t, "cancelled together", strings.TrimSpace(all.body), `{"count":3,"dryRun":false}`)
	in.restart(1)
	in.until("the counts", func() error {
		g := root.group("t", "g")
		return differs(fmt.Sprint(g.Depth, g.Cancelled, g.Lost), "0 4 0")
	})
}
