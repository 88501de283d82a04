package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"
)

// Recent describes a backup that makes another one needless.
type Recent struct {
	Cluster   string
	Age       time.Duration
	EncryptTo *Recipients
	// InSet requires that the other cells were backed up with it.
	InSet bool
}

// Find returns such a backup, or nil. One whose manifest cannot be read does not count.
func (r Recent) Find(ctx context.Context, s Store) *Manifest {
	all, _ := List(ctx, s)
	inSet := map[string]bool{}
	if r.InSet {
		sets, _ := ListSets(ctx, s)
		for _, set := range sets {
			for _, m := range set.Members {
				inSet[m.Backup] = true
			}
		}
	}
	for _, m := range slices.Backward(all) {
		sameKeys := r.EncryptTo == nil || m.Encryption != nil && slices.Equal(m.Encryption.Recipients, r.EncryptTo.keys)
		// A date far in the future must not stop backups until then.
		if m.Cluster == r.Cluster && sameKeys && time.Since(m.Created).Abs() < r.Age && (!r.InSet || inSet[m.ID()]) {
			return m
		}
	}
	return nil
}

// WithLock returns a store whose operations use an exclusive lock that the caller holds and releases.
func WithLock(s Store, lock Lock) Store { return lockedStore{s, borrowedLock{lock}} }

type lockedStore struct {
	Store
	lock Lock
}

func (s lockedStore) Lock(context.Context, bool) (Lock, error) { return s.lock, nil }

type borrowedLock struct{ Lock }

func (borrowedLock) Release() {}

// CheckAccess tries each operation that Create and Prune need.
func CheckAccess(ctx context.Context, s Store) error {
	if lock, err := s.Lock(ctx, false); err == nil {
		lock.Release()
	} else if !errors.Is(err, ErrLocked) {
		return err
	}
	name := "checks/" + rand.Text()
	if err := s.Put(ctx, name, []byte(name)); err != nil {
		return err
	}
	_, unreadable := s.Get(ctx, name)
	_, unlisted := s.List(ctx, manifestDir)
	return errors.Join(unreadable, unlisted, s.Delete(ctx, name))
}

// KeepForAll returns the lowest PruneOptions.Keep that deletes none of the present backups. One whose manifest cannot be
// read counts for every cluster.
func KeepForAll(ctx context.Context, s Store) (uint, error) {
	all, err := ids(ctx, s)
	if err != nil {
		return 0, err
	}
	var largest, unreadable uint
	counts := make(map[string]uint)
	for _, id := range all {
		if m, err := readStored(ctx, s, id); err != nil {
			unreadable++
		} else {
			counts[m.Cluster]++
			largest = max(largest, counts[m.Cluster])
		}
	}
	return largest + unreadable, nil
}
