//go:build integration && !portable

package hosts

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/test/harness"
)

// writes are messages of the topic "ledger", published over HTTP, and elements of the Valkey list "list".
type writes struct{ messages, elements []string }

// A ledger keeps writing over both protocols, and records the writes that the cluster has confirmed.
type ledger struct {
	application
	valkey valkey.Client
	// stop ends the writes.
	stop func()

	mu        sync.Mutex
	confirmed writes
}

func (a application) startLedger() *ledger {
	l, http := &ledger{application: a, valkey: a.valkeyClient("default")}, a.httpClient()
	ctx, cancel := context.WithCancel(a.Context())
	var writers sync.WaitGroup
	l.stop = func() {
		cancel()
		writers.Wait()
	}
	a.Cleanup(l.stop)
	writers.Go(func() {
		l.keepWriting(ctx, &l.confirmed.messages, func(ctx context.Context, value string) error {
			_, err := http.Publish(ctx, "ledger", client.Message{Body: []byte(value)})
			return err
		})
	})
	writers.Go(func() {
		l.keepWriting(ctx, &l.confirmed.elements, func(ctx context.Context, value string) error {
			return l.valkey.Do(ctx, l.valkey.B().Rpush().Key("list").Element(value).Build()).Error()
		})
	})
	return l
}

func (l *ledger) keepWriting(ctx context.Context, confirmed *[]string, write func(context.Context, string) error) {
	for syncutil.Sleep(ctx, 50*time.Millisecond) {
		value := rand.Text()
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := write(ctx, value)
		cancel()
		if err == nil {
			l.mu.Lock()
			*confirmed = append(*confirmed, value)
			l.mu.Unlock()
		}
	}
}

// advance waits until the cluster has confirmed new writes over both protocols, and returns all confirmed ones.
func (l *ledger) advance() (now writes) {
	l.Helper()
	read := func() writes {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.confirmed
	}
	before := read()
	harness.Until(l, 20*time.Second, "new writes", func() error {
		now = read()
		// The first may have been confirmed before the call.
		messages, elements := len(now.messages)-len(before.messages), len(now.elements)-len(before.elements)
		if messages < 2 || elements < 2 {
			return fmt.Errorf("%d new messages and %d new elements", messages, elements)
		}
		return nil
	})
	return now
}

// verify checks that the cluster accepts writes, and has all that it has confirmed.
func (l *ledger) verify() {
	l.Helper()
	l.expectStored(l.advance())
}

// expectStored reads the topic and the list, and fails if one of the writes is missing.
func (l *ledger) expectStored(want writes) {
	l.Helper()
	var stored writes
	harness.Until(l, 20*time.Second, "the stored writes", func() error {
		out, err := l.try("tercet receive ledger --max 0 --ack --ca application/ca.pem --token-file application/app.token" +
			" --group " + rand.Text() + " --server " + strings.Join(l.urls(), ","))
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		stored.messages = strings.Fields(out)
		stored.elements, err = l.valkey.Do(l.Context(), l.valkey.B().Lrange().Key("list").Start(0).Stop(-1).Build()).AsStrSlice()
		return err
	})
	messages, elements := missing(want.messages, stored.messages), missing(want.elements, stored.elements)
	l.Logf("ledger: %d of %d messages and %d of %d elements are lost", messages, len(want.messages), elements, len(want.elements))
	if messages+elements > 0 {
		l.FailNow()
	}
}

func missing(want, stored []string) (count int) {
	for _, value := range want {
		if !slices.Contains(stored, value) {
			count++
		}
	}
	return count
}
