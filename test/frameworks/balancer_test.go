//go:build integration

package frameworks

import (
	"bytes"
	"net"
	"regexp"
	"sync"
	"testing"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/resp"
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
	client, node net.Conn
	// popping and reply are guarded by the balancer's lock.
	popping bool
	reply   []byte
}

func startBalancer(t *testing.T, c *harness.Cluster, jobName string) *balancer {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &balancer{address: listener.Addr().String(), jobName: regexp.MustCompile(jobName), delivered: map[string]bool{}}
	var wg sync.WaitGroup
	t.Cleanup(func() { listener.Close(); wg.Wait() })
	wg.Go(func() {
		for turn := 0; ; turn++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			l := &link{client: client}
			for i := 0; i < len(c.Nodes) && l.node == nil; i++ {
				l.node, _ = net.Dial("tcp", c.Nodes[(turn+i)%len(c.Nodes)].Valkey)
			}
			if l.node == nil {
				client.Close()
				continue
			}
			for _, forward := range []func(*link){b.forwardCommands, b.forwardReplies} {
				wg.Go(func() {
					forward(l)
					l.client.Close()
					l.node.Close()
				})
			}
		}
	})
	return b
}

func (b *balancer) forwardCommands(l *link) {
	commands := resp.NewReader(l.client, nil)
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
		if _, err := l.node.Write(commands.Raw()); err != nil {
			return
		}
	}
}

func (b *balancer) forwardReplies(l *link) {
	buf := make([]byte, 32<<10)
	for {
		n, err := l.node.Read(buf)
		if err != nil {
			return
		}
		b.inspect(l, buf[:n])
		if _, err := l.client.Write(buf[:n]); err != nil {
			return
		}
	}
}

// inspect looks for the outcome of a pop in the next bytes from a node.
func (b *balancer) inspect(l *link, next []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !l.popping {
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
