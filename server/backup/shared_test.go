package backup_test

import (
	"errors"
	"testing"
	"time"

	"filippo.io/age"

	"tercet.dev/tercet/server/backup"
)

func TestTimersShareADestination(t *testing.T) {
	t.Parallel()
	recipients := func() *backup.Recipients {
		identity, _ := age.GenerateX25519Identity()
		to, _ := backup.ParseRecipients([]string{identity.Recipient().String()})
		return to
	}
	ctx, s, to := t.Context(), backup.Dir(t.TempDir()), recipients()
	lock, err := s.Lock(ctx, true)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Release()
	m := createWith(t, backup.WithLock(s, lock), serve(t, start(t, t.TempDir(), "n1")), options(to))
	if _, err := s.Lock(ctx, false); !errors.Is(err, backup.ErrLocked) {
		t.Errorf("the backup has released its caller's lock: %v", err)
	}
	if err := backup.CheckAccess(ctx, s); err != nil {
		t.Errorf("a destination in use fails its check: %v", err)
	}
	for r, want := range map[backup.Recent]bool{
		{Cluster: m.Cluster, Age: time.Hour, EncryptTo: to}:              true,
		{Cluster: m.Cluster, Age: time.Nanosecond, EncryptTo: to}:        false,
		{Cluster: "other", Age: time.Hour, EncryptTo: to}:                false,
		{Cluster: m.Cluster, Age: time.Hour, EncryptTo: recipients()}:    false,
		{Cluster: m.Cluster, Age: time.Hour, EncryptTo: to, InSet: true}: false,
	} {
		if found := r.Find(ctx, s) != nil; found != want {
			t.Errorf("%+v: found is %t", r, found)
		}
	}
}

func TestKeepForAllDeletesNothing(t *testing.T) {
	t.Parallel()
	ctx, s := t.Context(), backup.Dir(t.TempDir())
	expect := func(want uint) {
		t.Helper()
		if got, err := backup.KeepForAll(ctx, s); err != nil || got != want {
			t.Fatalf("got %d, %v; want %d", got, err, want)
		}
	}
	expect(0)
	lost, restored := serve(t, start(t, t.TempDir(), "n1")), serve(t, start(t, t.TempDir(), "n1"))
	create(t, s, lost)
	create(t, s, lost)
	create(t, s, restored)
	expect(2)
	if err := s.Put(ctx, "backups/20270114T020000.000Z.json", []byte("damaged")); err != nil {
		t.Fatal(err)
	}
	expect(3)
}
