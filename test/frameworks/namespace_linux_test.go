//go:build integration && !portable

package frameworks

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A namespace is a network with only loopback, in which a test can use fixed ports and drop packets.
type namespace struct {
	t *testing.T
	// enter precedes a command line that is to run there.
	enter []string
}

func newNamespace(t *testing.T) *namespace {
	create, enter := []string{"unshare", "--net"}, []string{"nsenter", "--net"}
	if os.Geteuid() != 0 {
		create, enter = append(create, "--map-root-user"), append(enter, "--user", "--preserve-credentials")
	}
	holder := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", nil,
		append(create, "sh", "-c", "PATH=$PATH:/usr/sbin ip link set lo up && echo created && exec sleep infinity")...)
	harness.Until(t, time.Second, "a network namespace", func() error {
		if log := holder.Log(); !strings.Contains(log, "created\n") {
			return errors.New(log)
		}
		return nil
	})
	return &namespace{t, append(enter, "--target", strconv.Itoa(holder.PID))}
}

func (n *namespace) command(argv ...string) []string { return slices.Concat(n.enter, argv) }

// drop discards the packets to and from an address. It does so on their arrival, so that their sender gets no error.
func (n *namespace) drop(address string) (heal func()) {
	return n.filter("chain in { type filter hook input priority 0; ip daddr " + address + " drop; ip saddr " + address + " drop; };")
}

// filter applies chains of nftables until heal is called.
func (n *namespace) filter(chains string) (heal func()) {
	nft := func(rules string) {
		output(n.t, []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin"}, n.command("nft", rules)...)
	}
	nft("table ip silence { " + chains + " }")
	return func() { nft("delete table ip silence") }
}

// confine returns frameworks whose drivers run in the namespace. They are still installed and built outside it.
func (n *namespace) confine(all []framework) (confined []framework) {
	for _, f := range all {
		outside := f.commands
		f.commands = func(tb testing.TB, concurrency int) (_, _ []string) {
			producer, worker := outside(tb, concurrency)
			return n.command(producer...), n.command(worker...)
		}
		confined = append(confined, f)
	}
	return confined
}
