//go:build !portable

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// storedTopic is a cluster whose topic "t" is in packs and in no cache. Its group "g" drops a
// message after one delivery.
type storedTopic struct {
	*harness.Cluster
	t      *testing.T
	bodies [][]byte
	packs  []string
}

// storeTopic returns the cluster with its nodes stopped. The messages are copied to a pack, left in
// the log, and uploaded in parts.
func storeTopic(t *testing.T, nodes int) *storedTopic {
	c := &storedTopic{Cluster: harness.Start(t, harness.Options{Nodes: nodes}), t: t}
	cl := client(t, c.Nodes[0])
	c.cli(0, "topic", "create", "t")
	c.cli(0, "group", "create", "t", "g", "--max-deliveries", "1")
	for i, size := range append(slices.Repeat([]int{10}, 8), 20<<10, 5<<20) {
		c.bodies = append(c.bodies, bytes.Repeat([]byte{'a' + byte(i)}, size))
		harness.Until(t, time.Minute, "a publish", func() error {
			key := map[string]string{"Vqs-Idempotency-Key": fmt.Sprint(i)}
			if p := cl.Publish(t.Context(), "t", c.bodies[i], key); p.Outcome != harness.OK {
				return errors.New(p.String())
			}
			return nil
		})
	}
	c.EqualHashes()
	c.cli(0, "cluster", "scrub") // makes a checkpoint
	for _, n := range c.Nodes {
		n.Kill()
		packs, _ := filepath.Glob(filepath.Join(n.Data, "engine", "gen-*", "pack-*"))
		c.packs = append(c.packs, packs...)
	}
	return c
}

func (c *storedTopic) start() {
	for _, n := range c.Nodes {
		n.Start()
	}
	for _, n := range c.Nodes {
		n.WaitReady()
	}
}

// cli runs a command and returns its output. A negative code allows any exit code.
func (c *storedTopic) cli(code int, args ...string) string {
	c.t.Helper()
	out, errs, got := tercet(c.t, time.Minute, append(args, "--server", c.Nodes[0].URL())...)
	if got != code && code >= 0 {
		c.t.Fatalf("tercet %v exits with %d:\n%s%s", args, got, out, errs)
	}
	return out + errs
}

func (c *storedTopic) eachPack(do func(path string) error) {
	c.t.Helper()
	for _, path := range c.packs {
		if err := do(path); err != nil {
			c.t.Fatal(err)
		}
	}
}

func takeAway(path string) error { return os.Rename(path, path+".away") }

func putBack(path string) error { return os.Rename(path+".away", path) }

// receives waits until group "g" has received all of bodies.
func (c *storedTopic) receives(topic string, bodies ...[]byte) {
	c.t.Helper()
	cl, left := client(c.t, c.Nodes[0]), slices.Clone(bodies)
	harness.Until(c.t, 20*time.Second, "the messages", func() error {
		ds, a := cl.Receive(c.t.Context(), harness.Receive{Topic: topic, Group: "g", Max: 10, Visibility: lease})
		for _, d := range ds {
			left = slices.DeleteFunc(left, func(body []byte) bool { return bytes.Equal(body, d.Body) })
		}
		if len(left) > 0 {
			return fmt.Errorf("%d are missing after %v", len(left), a)
		}
		return nil
	})
}

func TestMessagesWaitForAnUnreadablePack(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	missing := func(c *storedTopic) {
		c.eachPack(takeAway)
		c.start()
	}
	failing := func(c *storedTopic) {
		c.start()
		// A process gets EIO when it reads its own unmapped low addresses.
		c.eachPack(func(path string) error { return errors.Join(takeAway(path), os.Symlink("/proc/self/mem", path)) })
	}
	for name, k := range map[string]struct {
		nodes int
		start func(*storedTopic)
	}{
		"missing":           {1, missing},
		"EIO":               {1, failing},
		"EIO on every node": {3, failing},
		"missing parts": {1, func(c *storedTopic) {
			c.receivesAllButTheLargeMessage()
			missing(c)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			beside(t)
			c := storeTopic(t, k.nodes)
			k.start(c)
			for _, n := range c.Nodes {
				ds, a := client(t, n).Receive(t.Context(), harness.Receive{Topic: "t", Group: "g", Max: 4, Visibility: lease})
				if len(ds) > 0 {
					t.Fatalf("%d messages without their packs: %v", len(ds), a)
				}
			}
			if out := c.cli(4, "cluster", "scrub"); strings.Contains(out, "LOST") {
				t.Fatal(out)
			}
			if out := c.cli(-1, "doctor"); !strings.Contains(out, c.packs[0]) || !strings.Contains(out, "put the file back") {
				t.Errorf("doctor does not name %s:\n%s", c.packs[0], out)
			}
			untilTaken(t, client(t, c.Nodes[0]), "other", [][]byte{[]byte("x")}, nil)
			c.receives("other", []byte("x"))

			c.eachPack(putBack)
			c.receives("t", c.bodies...)
			c.cli(0, "cluster", "scrub")
		})
	}
}

// receivesAllButTheLargeMessage leaves only that message to deliver, and drops the pack with its
// record from packs.
func (c *storedTopic) receivesAllButTheLargeMessage() {
	c.start()
	n := len(c.bodies) - 1
	ds, a := client(c.t, c.Nodes[0]).Receive(c.t.Context(), harness.Receive{Topic: "t", Group: "g", Max: n, Visibility: lease})
	if len(ds) != n {
		c.t.Fatalf("%d messages: %v", len(ds), a)
	}
	c.Nodes[0].Kill()
	c.bodies, c.packs = c.bodies[n:], c.packs[1:]
}

func TestOperatorDeclaresALossAndTheBytesAreKept(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := storeTopic(t, 1)
	n, file := c.Nodes[0], c.packs[0] // the small messages, and the record of the large one
	content, err := os.ReadFile(file)
	if err = errors.Join(err, takeAway(file)); err != nil {
		t.Fatal(err)
	}
	c.start()
	c.receives("t", c.bodies[8]) // in one batch with those that wait
	c.cli(4, "cluster", "declare-lost", n.ID, c.packs[1], "--force")
	for _, args := range [][]string{{file}, {filepath.Base(file), "--force"}} {
		if out := c.cli(0, append([]string{"cluster", "declare-lost", n.ID}, args...)...); !strings.Contains(out, `"t": 9`) {
			t.Fatal(out)
		}
	}
	c.cli(0, "cluster", "scrub")

	n.Kill()
	if err := putBack(file); err != nil {
		t.Fatal(err)
	}
	c.start()
	kept, err := os.ReadFile(filepath.Join(n.Data, "engine", "lost", "gen-000001-"+filepath.Base(file)))
	if !bytes.Equal(kept, content) {
		t.Fatalf("the pack that came back was not kept: %v", err)
	}
}

func TestFirstReceivePassesUnreadableMessages(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := storeTopic(t, 3)
	c.eachPack(takeAway)
	c.start()
	followers, _ := c.Followers()
	cl := client(t, followers[0])
	untilTaken(t, cl, "t", [][]byte{[]byte("new")}, nil)
	ds, a := cl.Receive(t.Context(), harness.Receive{Topic: "t", Group: "g", Max: 1, Visibility: lease})
	if len(ds) != 1 || string(ds[0].Body) != "new" {
		t.Fatalf("%d messages: %v", len(ds), a)
	}
	c.eachPack(putBack)
	c.receives("t", c.bodies...)
}
