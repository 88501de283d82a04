package s3store

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/server/backup"
)

func noProgress(int64, int64) {}

// create backs up one file for each content, from a node that leaves out what the destination has.
func create(t *testing.T, s *Store, day int, contents ...string) error {
	_, err := backup.Create(t.Context(), s, func(_ context.Context, known []byte, _ string) (io.ReadCloser, error) {
		m := backup.Manifest{Format: 1, Created: time.Date(2027, 1, day, 0, 0, 0, 0, time.UTC)}
		var chunks []byte
		for _, content := range contents {
			m.Files = append(m.Files, backup.File{Name: content, Size: int64(len(content))})
			sum := sha256.Sum256([]byte(content))
			chunks = append(chunks, sum[:]...)
			if bytes.Contains(known, sum[:]) {
				chunks = append(chunks, 0)
			} else {
				chunks = append(append(chunks, 1), content...)
			}
		}
		head, err := json.Marshal(m)
		return io.NopCloser(bytes.NewReader(append(append(head, '\n'), chunks...))), err
	}, backup.CreateOptions{AllowPlaintext: true, Transfer: noProgress, ReadBack: noProgress})
	return err
}

func verifyNewest(t *testing.T, s *Store) error {
	m, err := backup.Find(t.Context(), s, "")
	if err != nil {
		return err
	}
	return backup.Verify(t.Context(), s, []*backup.Manifest{m}, noProgress)
}

func check(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func TestPausedPruneSparesANewerBackup(t *testing.T) {
	for _, at := range [][2]string{{"GET", "backups/2"}, {"GET", "chunks/"}, {"DELETE", "backups/"}} {
		t.Run(at[0]+" "+at[1], func(t *testing.T) {
			b, s := newBucket(t)
			check(t, errors.Join(create(t, s, 1, "a", "b"), create(t, s, 2, "c")), nil)
			b.once(at[0], at[1], func() {
				b.advance(lockExpiry + time.Minute)
				check(t, create(t, s, 3, "a", "b", "d"), nil)
			})
			_, err := backup.Prune(t.Context(), s, backup.PruneOptions{Keep: 1})
			check(t, err, backup.ErrLockLost)
			check(t, verifyNewest(t, s), nil)
		})
	}
}

func TestPausedBackupWritesNoManifest(t *testing.T) {
	b, s := newBucket(t)
	b.once("PUT", "chunks/", func() { b.advance(lockExpiry) })
	check(t, create(t, s, 1, "a"), backup.ErrLockLost)
	check(t, verifyNewest(t, s), backup.ErrNotFound)
}

func TestLateRenewalDoesNotReviveALock(t *testing.T) {
	b, s := newBucket(t)
	lock, err := s.Lock(t.Context(), true)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Release()
	renewAfter := func(d time.Duration) error {
		b.advance(d)
		check(t, lock.(*lease).write(t.Context()), nil)
		return lock.Check(t.Context())
	}
	for range 5 {
		check(t, renewAfter(2*time.Minute), nil)
	}
	check(t, renewAfter(lockExpiry), backup.ErrLockLost)
	check(t, renewAfter(time.Second), backup.ErrLockLost)
}

func TestArchivedChunksAreUploadedAgain(t *testing.T) {
	b, s := newBucket(t)
	check(t, create(t, s, 1, "GLACIER", "DEEP_ARCHIVE", "GLACIER_IR"), nil)
	b.change(func() {
		for key, o := range b.objects {
			if strings.HasPrefix(key, "chunks/") {
				o.class = string(o.data)
			}
		}
	})
	err := verifyNewest(t, s)
	check(t, err, backup.ErrArchived)
	if strings.Count(fmt.Sprint(err), "chunks/") != 2 {
		t.Errorf("the error does not name the two archived chunks: %v", err)
	}
	check(t, create(t, s, 2, "GLACIER", "DEEP_ARCHIVE", "GLACIER_IR"), nil)
	check(t, verifyNewest(t, s), nil)
}

func TestFaultsAreRetried(t *testing.T) {
	defer func(d time.Duration) { stallTimeout, backoffMin = 30*time.Second, d }(backoffMin)
	stallTimeout, backoffMin = 300*time.Millisecond, time.Microsecond
	partial := func(w http.ResponseWriter) {
		w.Header().Set("Content-Length", "100")
		io.WriteString(w, "part")
		http.NewResponseController(w).Flush()
	}
	for name, fault := range map[string]struct {
		times   int32
		respond http.HandlerFunc
	}{
		"SlowDown":  {attemptsMax - 2, func(w http.ResponseWriter, _ *http.Request) { refuse(w, 503, "SlowDown") }},
		"429":       {5, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(429) }},
		"reset":     {5, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }},
		"truncated": {5, func(w http.ResponseWriter, _ *http.Request) { partial(w) }},
		"stalled":   {1, func(w http.ResponseWriter, r *http.Request) { partial(w); <-r.Context().Done() }},
	} {
		t.Run(name, func(t *testing.T) {
			b, s := newBucket(t)
			var left atomic.Int32
			b.intercept = func(w http.ResponseWriter, r *http.Request, key string) bool {
				if !strings.HasPrefix(key, "chunks/") || left.Add(-1) < 0 {
					return false
				}
				fault.respond(w, r)
				return true
			}
			left.Store(fault.times)
			check(t, create(t, s, 1, "a"), nil)
			left.Store(fault.times)
			check(t, verifyNewest(t, s), nil)
		})
	}
}

func TestBackoffOutlastsAMinute(t *testing.T) {
	var reached transport
	reached.reached.Store(true)
	var total time.Duration
	for attempt := 1; attempt < attemptsMax; attempt++ {
		delay, err := reached.BackoffDelay(attempt, io.EOF)
		check(t, err, nil)
		total += delay
	}
	if total < time.Minute || total > requestTimeout {
		t.Errorf("the pauses add up to %v", total)
	}
}

func TestWrongEndpointFailsEarly(t *testing.T) {
	var attempts atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		attempts.Add(1)
		panic(http.ErrAbortHandler)
	}))
	defer server.Close()
	s, err := Open(t.Context(), "s3://b", server.URL, false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.List(t.Context(), "backups"); err == nil || attempts.Load() != attemptsUnreached {
		t.Errorf("%d attempts: %v", attempts.Load(), err)
	}
}
