//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"sync"
	"testing"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestChangeWithOutcomeNoneIsNotApplied(t *testing.T) {
	in := start(t, 3, 1)
	followers, leader := in.cells[0].Followers()
	root, follower := node{leader, in}, node{followers[0], in}
	const topics = 128
	for i := range topics {
		root.ok(fmt.Sprint("PUT /v1/topics/t", i), "{}")
		root.move(fmt.Sprint("t", i), 1)
	}
	// Each topic is changed again and again, so that the partition meets every step of a change.
	var busy, done sync.WaitGroup
	var refused [topics]int
	for i := range topics {
		busy.Add(1)
		done.Go(func() {
			started := sync.OnceFunc(busy.Done)
			defer started()
			for depth := 1; ; depth++ {
				r := follower.do(fmt.Sprint("PATCH /v1/topics/t", i), fmt.Sprintf(`{"depthMax":%d}`, depth))
				if r.status != http.StatusOK {
					if parse[wire.Error](r).Outcome == "none" {
						refused[i] = depth
					}
					return
				} else if depth == 5 {
					started()
				}
			}
		})
	}
	busy.Wait()
	in.Partition(func(a, b *harness.Node) bool { return (a == follower.Node) != (b == follower.Node) })
	done.Wait()
	in.Partition(nil)
	in.awaitAll()
	for i, depth := range refused {
		if depth > 0 {
			contains(t, root.ok(fmt.Sprint("PATCH /v1/topics/t", i), `{"paused":true}`).body, fmt.Sprintf(`"depthMax":%d,`, depth-1))
		}
	}
}
