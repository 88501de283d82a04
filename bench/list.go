package bench

import (
	"context"
	"errors"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// A ListMode says what the clients of a ListDriver send in their loops.
type ListMode string

// The list workloads.
const (
	// ListPush has every client send LPUSH.
	ListPush ListMode = "push"
	// ListAlternate has every client alternate between LPUSH and BRPOP.
	ListAlternate ListMode = "alternate"
	// ListWorkers has half of the clients send LPUSH, and the others BRPOP.
	ListWorkers ListMode = "workers"
)

// ListDriver drives the list that Workload.Topic names. All its clients are publishers, and each push and each pop that gets an
// element counts as a message.
type ListDriver struct {
	RESPDriver
	Mode ListMode
}

// Prepare builds the commands. Call it once, before using the driver.
func (d *ListDriver) Prepare() error {
	return d.prepareWith(func(key string, bodies [][]byte) request {
		args := []string{"LPUSH", key}
		for _, body := range bodies {
			args = append(args, string(body))
		}
		return request{body: d.appendWait(appendCommand(nil, args...))}
	})
}

// Publisher implements Driver.
func (d *ListDriver) Publisher(i int) (Publisher, error) {
	c := &listClient{
		respConn: newRESPConn(&d.RESPDriver, i), feed: d.requests.feed(i),
		pop:  d.appendWait(appendCommand(nil, "BRPOP", d.Workload.Topic, "0.2")),
		pops: d.Mode == ListWorkers && i%2 == 1, alternates: d.Mode == ListAlternate,
	}
	return c, nil
}

// Consumer implements Driver.
func (d *ListDriver) Consumer(int, func([]byte)) (Consumer, error) {
	return nil, errors.New("a list workload has no consumer groups")
}

type listClient struct {
	*respConn
	*feed
	pop []byte
	// pops is set if the next command is the pop.
	pops, alternates bool
}

// Publish implements Publisher.
func (c *listClient) Publish(ctx context.Context, due time.Time) (Ack, error) {
	command, ack := c.pop, Ack{Messages: 1, Zones: -1}
	if !c.pops {
		push := c.take(due)
		command, ack = push.body, c.ack(push, -1)
	}
	c.pops = c.pops != c.alternates
	err := c.do(ctx, command, 1+min(c.d.WaitReplicas, 1), func(i int, v respValue) error {
		if i == 0 && v.null {
			ack.Messages = 0
		}
		if i == 1 && v.n < int64(c.d.WaitReplicas) {
			return errs.New(errs.OutcomeUnknown, "WAIT confirmed %d of %d replicas", v.n, c.d.WaitReplicas)
		}
		return nil
	})
	return ack, err
}
