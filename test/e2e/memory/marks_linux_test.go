//go:build integration && !portable

package memory

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/api"
)

func TestRescheduledMessages(t *testing.T) {
	q := startQueue(t, 1, `{}`)
	batch := slices.Repeat([]api.Message{{Body: make([]byte, 1000), Delay: time.Hour}}, 100)
	var last atomic.Value
	q.each(1000, func(int) error {
		sent, _, err := q.client.SendBatch(t.Context(), "t", batch, api.Default)
		for i := 0; i < len(sent) && err == nil; i++ {
			err = q.client.MoveDelayed(t.Context(), "t", sent[i].ID, 2*time.Hour)
			last.Store(sent[i].ID)
		}
		return err
	})
	q.restart()
	q.must(q.client.CancelDelayed(t.Context(), "t", last.Load().(string)))
}

func TestEveryOtherEntryDeleted(t *testing.T) {
	l, n := start(t, 512), scaled(1_000_000)
	v := l.dial(l.cluster.Leader())
	v.fill(n, func(int) []string { return []string{"XADD", "s", "1-*", "f", "v"} })
	v.fill(n/1000, func(i int) []string {
		del := []string{"XDEL", "s"}
		for j := 1; j < 1000; j += 2 {
			del = append(del, fmt.Sprint("1-", 1000*i+j))
		}
		return del
	})
	l.restart()
	l.dial(l.cluster.Leader()).want(fmt.Sprint(":", n/2), "XLEN", "s")
}

// Each group keeps a position for each deployment that it has received for.
func TestAllDeploymentsOfAGroup(t *testing.T) {
	const deployments = limits.DeploymentsPerGroupMax / 100 * 100
	q := startQueue(t, scaled(3), `{}`)
	name := func(i int) string { return strconv.Itoa(i%deployments) + strings.Repeat("d", 250) }
	q.publish(2*deployments, func(i int) api.Message { return api.Message{Deployment: name(i)} })
	receive := func(i int) error {
		response, err := q.client.Receive(t.Context(), "t", strconv.Itoa(i/deployments), api.ReceiveOptions{Max: 1, Visibility: time.Hour, Deployment: name(i)})
		if err != nil {
			return err
		}
		ds, err := response.All()
		if err == nil && len(ds) != 1 {
			err = fmt.Errorf("receive %d got %d messages", i, len(ds))
		}
		return err
	}
	q.each(q.groups*deployments, receive)
	q.restart()
	q.each(deployments, receive)
}
