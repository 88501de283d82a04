//go:build integration

package frameworks

import (
	"bytes"
	"net"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/test/harness"
)

// balancer is a TCP load balancer that sends each connection to the next node that accepts it. It records the outcome of each
// BLPOP and BRPOP, which the frameworks never pipeline.
type balancer struct {
	address string
	// jobName finds the name of a job in the reply to a pop.
	jobName *regexp.Regexp

	mu sync.Mutex
	// delivered has the jobs that were in a reply.
	delivered map[string]bool
	// open counts the pops that have had neither a job nor a null reply, and failed those of them that had an error reply.
	open, failed int
}

// link is one connection through the balancer.
type link struct {
	*faultproxy.Link
	// popping and reply are guarded by the balancer's lock.
	popping bool
	reply   []byte
}

func startBalancer(t *testing.T, c *harness.Cluster, jobName string) *balancer {
	b := &balancer{jobName: regexp.MustCompile(jobName), delivered: map[string]bool{}}
	var turns atomic.Int64
	dial := func() (node net.Conn, err error) {
		for turn, i := int(turns.Add(1)-1), 0; i < len(c.Nodes) && node == nil; i++ {
			node, err = net.Dial("tcp", c.Nodes[(turn+i)%len(c.Nodes)].Valkey)
		}
		return node, err
	}
	b.address = faultproxy.Start(t, faultproxy.Options{Dial: dial, Serve: func(through *faultproxy.Link) {
		l := &link{Link: through}
		inspect := func(reply []byte) bool { b.inspect(l, reply); return true }
		l.Run(func() { b.forwardCommands(l) }, func() { l.Copy(l.Client, l.Server, inspect) })
	}}).Addr()
	return b
}

func (b *balancer) forwardCommands(l *link) {
	commands := resp.NewReader(l.Client, nil)
	for {
		args, err := commands.Next()
		if err != nil {
			return
		}
		if command.Is(args[0], "blpop") || command.Is(args[0], "brpop") {
			b.mu.Lock()
			l.popping, l.reply = true, nil
			b.open++
			b.mu.Unlock()
		}
		if _, err := l.Server.Write(commands.Raw()); err != nil {
			return
		}
	}
}

// inspect looks for the outcome of a pop in the next bytes from a node.
func (b *balancer) inspect(l *link, next []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !l.popping || len(next) == 0 {
		return
	}
	l.reply = append(l.reply, next...)
	switch job := b.jobName.FindSubmatch(l.reply); {
	case l.reply[0] == '-':
		b.failed++
	case bytes.HasPrefix(l.reply, []byte("*-1")):
		b.open--
	case job != nil:
		b.delivered[string(job[1])] = true
		b.open--
	default:
		return
	}
	l.popping = false
}

// undelivered returns how many of the jobs were in no reply.
func (b *balancer) undelivered(jobs []string) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range jobs {
		if !b.delivered[name] {
			n++
		}
	}
	return n
}

// unanswered returns how many pops may have taken a job that no worker has seen, and how many of them had an error reply.
func (b *balancer) unanswered() (pops, failed int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.open, b.failed
}
