//go:build integration && !portable

package hosts

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/node/certs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/test/harness"
)

// valkeyClient connects through the sentinels on the first three hosts.
func (s *site) valkeyClient(user string) valkey.Client {
	roots, err := certs.Pool(s.dir + "/prod/ca.pem")
	s.check(err)
	password, secure := s.run("cat prod/valkey.password"), &tls.Config{RootCAs: roots}
	o := valkey.ClientOption{
		InitAddress: strings.Fields(s.localize("q1.example.com:6379 q2.example.com:6379 q3.example.com:6379")),
		Username:    user, Password: password, TLSConfig: secure, DisableCache: true, ConnWriteTimeout: 2 * time.Second,
		Sentinel: valkey.SentinelOption{MasterSet: "mymaster", Password: password, TLSConfig: secure},
	}
	c, err := valkey.NewClient(o)
	s.check(err)
	s.Cleanup(c.Close)
	return c
}

// startClients starts a worker and a Valkey client that keeps writing. The result checks that both still work, with
// their first settings, and that no confirmed write is lost.
func (s *site) startClients() (verify func()) {
	connect := s.commands("production.md", "Connect an application") + "\n"
	s.run(connect, "PONG")
	s.start("worker", connect+`exec tercet receive jobs --group g --worker --exec 'cat >>finished'`)
	c := s.valkeyClient("default")
	var mu sync.Mutex
	var confirmed []string
	go func() {
		for i := 0; syncutil.Sleep(s.Context(), 20*time.Millisecond); i++ {
			ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
			if c.Do(ctx, c.B().Rpush().Key("list").Element(fmt.Sprint(i)).Build()).Error() == nil {
				mu.Lock()
				confirmed = append(confirmed, fmt.Sprint(i))
				mu.Unlock()
			}
			cancel()
		}
	}()
	written := func() []string {
		mu.Lock()
		defer mu.Unlock()
		return confirmed
	}
	return func() {
		s.Helper()
		before := written()
		job := fmt.Sprintf("job-%d.", len(before))
		s.run("tercet send jobs --context prod " + job)
		s.await("cat finished", job)
		var stored []string
		harness.Until(s, 20*time.Second, "the Valkey client", func() (err error) {
			if len(written()) < len(before)+2 {
				return fmt.Errorf("no write after the first %d", len(before))
			}
			stored, err = c.Do(s.Context(), c.B().Lrange().Key("list").Start(0).Stop(-1).Build()).AsStrSlice()
			return err
		})
		if i := slices.IndexFunc(before, func(e string) bool { return !slices.Contains(stored, e) }); i >= 0 {
			s.Fatalf("element %s is lost", before[i])
		}
	}
}
