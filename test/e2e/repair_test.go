package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestKillDuringRepair damages a node's pack, store and log in turn, and kills the process during each repair. That node then leads, and
// must return every acknowledged message and key. A campaign repeats this with kills at later, seeded moments.
func TestKillDuringRepair(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	seed := harness.Seed(t)
	rng := harness.Rand(seed, "kills")
	c := harness.Start(t, harness.Options{})
	followers, _ := c.Followers()
	victim, other := followers[0], followers[1]
	connect := func(n *harness.Node) valkey.Client {
		client, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{n.Valkey}, ForceSingleClient: true, DisableCache: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(client.Close)
		return client
	}
	cli := func(args ...string) {
		t.Helper()
		if out, errs, code := tercet(t, time.Minute, append(args, "--server", other.URL())...); code != 0 {
			t.Fatalf("tercet %v exits with %d:\n%s%s", args, code, out, errs)
		}
	}
	keys, queue := connect(other), other.NewClient()
	defer queue.Close()
	var values []string
	write := func() {
		for range 40 {
			v := fmt.Sprintf("<value %05d>%s", len(values), strings.Repeat("x", 2000))
			untilTaken(t, queue, "kept", [][]byte{[]byte(v)}, nil)
			harness.Until(t, time.Minute, "SET", func() error {
				return keys.Do(t.Context(), keys.B().Set().Key(fmt.Sprint("key", len(values))).Value(v).Build()).Error()
			})
			values = append(values, v)
		}
	}
	contains := func(file, text string) bool {
		data, err := os.ReadFile(filepath.Join(victim.Data, file))
		return err == nil && bytes.Contains(data, []byte(text))
	}
	for round := range harness.Scale(1, 10) {
		// killWhen kills the victim once a repair has begun, or has ended unnoticed, and restarts it after more writes.
		killWhen := func(kind string, begun func() bool) {
			t.Helper()
			recorded := func() bool { return contains("repairs.json", `"kind": "`+kind+`"`) }
			for deadline := time.Now().Add(harness.Patience(time.Minute)); !begun() && !recorded(); time.Sleep(100 * time.Microsecond) {
				if time.Now().After(deadline) {
					t.Fatalf("no repair of kind %s began", kind)
				}
			}
			if round > 0 {
				time.Sleep(time.Duration(rng.Int64N(int64(time.Millisecond) << round)))
			}
			victim.Kill()
			t.Logf("killed during the %s repair: %t", kind, !recorded())
			write()
			victim.Start()
			victim.WaitReady()
			c.WaitInSync(c.Zones()...)
		}
		write()
		c.EqualHashes()
		cli("cluster", "scrub") // makes a checkpoint

		flipInPack(t, victim, values[len(values)-1][:13])
		logged := len(victim.Process().Log())
		queue.Do(t.Context(), "POST", "/v1/cluster/scrub", nil, nil)
		killWhen("payload", func() bool { return strings.Contains(victim.Process().Log()[logged:], "a pack is damaged") })
		cli("cluster", "scrub")

		victim.Kill()
		if err := os.WriteFile(filepath.Join(victim.Data, "engine", "CURRENT"), []byte("garbage"), 0o600); err != nil {
			t.Fatal(err)
		}
		victim.Start()
		killWhen("store", func() bool { return contains("engine.new/CURRENT", "") })

		write()
		c.EqualHashes()
		victim.Kill()
		flipBit(t, victim)
		victim.Start()
		killWhen("log", func() bool { return contains("rebuild.json", `"requested"`) })

		victim.Kill()
		if !contains("repairs.json", `"kind": "store"`) || !contains("repairs.json", `"kind": "log"`) {
			t.Fatal("the store and the log were not both repaired")
		}
		if err := os.Remove(filepath.Join(victim.Data, "repairs.json")); err != nil { // or the disk would count as failing
			t.Fatal(err)
		}
		victim.Start()
		victim.WaitReady()
		c.WaitInSync(c.Zones()...)
	}
	cli("cluster", "scrub")
	c.EqualHashes()
	cli("cluster", "transfer", victim.ID)

	keys = connect(victim)
	missing := make(map[string]bool)
	for i, v := range values {
		missing[v] = true
		harness.Until(t, time.Minute, "GET", func() error {
			got, err := keys.Do(t.Context(), keys.B().Get().Key(fmt.Sprint("key", i)).Build()).ToString()
			if valkey.IsValkeyNil(err) || err == nil && got != v {
				t.Fatalf("key%d is %.20q", i, got)
			}
			return err
		})
	}
	harness.Until(t, time.Minute, "every message", func() error {
		for len(missing) > 0 {
			ds, a := queue.Receive(t.Context(), harness.Receive{Topic: "kept", Group: "g", Max: 10, Visibility: 10 * time.Second})
			if len(ds) == 0 {
				return fmt.Errorf("%d are missing after %v", len(missing), a)
			}
			for _, d := range ds {
				delete(missing, string(d.Body))
			}
		}
		return nil
	})
}

// flipInPack changes one bit of text in the node's packs, in place. It skips packs that are log segments too.
func flipInPack(t *testing.T, n *harness.Node, text string) {
	t.Helper()
	packs, _ := filepath.Glob(filepath.Join(n.Data, "engine", "gen-*", "pack-*"))
	for _, pack := range packs {
		data, _ := os.ReadFile(pack)
		at := bytes.Index(data, []byte(text))
		if at < 0 || bytes.HasPrefix(data, []byte("TWB1")) {
			continue
		}
		f, err := os.OpenFile(pack, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt([]byte{data[at] ^ 1}, int64(at))
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Fatalf("%s is in none of %v", text, packs)
}
