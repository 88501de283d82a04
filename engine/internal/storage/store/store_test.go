package store_test

import (
	"errors"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

func TestSweepDeletesOnlyTheDueRowsOfItsKind(t *testing.T) {
	l := topictest.New(t)
	st := l.Store
	l.Write(func(batch lsm.Batch) {
		for _, tick := range []uint64{257, 1, 256, 255} {
			st.Put(batch, nil, store.RowLargeExpiry, tick, 1, tick)
			st.Put(batch, nil, store.RowStagedExpiry, tick, 1, tick)
		}
	})
	sweep := func(kind byte, upto int64) (ticks []uint64) {
		l.Write(func(batch lsm.Batch) {
			_, err := st.SweepExpiries(batch, kind, upto, func(_, n uint64) { ticks = append(ticks, n) })
			l.Must(err)
		})
		return ticks
	}
	l.Want("first sweep", sweep(store.RowLargeExpiry, 256), "[1 255 256]")
	l.Want("second sweep", sweep(store.RowLargeExpiry, 999), "[257]")
	l.Want("other kind", sweep(store.RowStagedExpiry, 999), "[1 255 256 257]")
}

func TestFirstFailureStopsTheStoreForGood(t *testing.T) {
	var reported []error
	st := store.New(store.Config{OnFatal: func(err error) { reported = append(reported, err) }})
	first := errors.New("first")
	err := func() (err error) {
		defer st.RecoverPageFault(&err)
		store.MustRead(first)
		return nil
	}()
	st.Fail(errors.New("second"))
	if !errors.Is(err, first) || !errors.Is(st.Err(), first) || len(reported) != 1 {
		t.Errorf("returned %v, stopped by %v, reported %v", err, st.Err(), reported)
	}
}

func TestRecoverPageFaultHidesNoOtherPanic(t *testing.T) {
	defer func() {
		if p := recover(); p != "bug" {
			t.Errorf("recovered %v", p)
		}
	}()
	defer store.New(store.Config{}).RecoverPageFault(nil)
	panic("bug")
}

func TestPastEventsKeepTheirDatesAcrossAnOutageAndARestart(t *testing.T) {
	s := store.State{Level: feature.Max}
	s.RaiseStamp(proto.Stamp{Cluster: 1000, Wall: 5000})
	s.RaiseStamp(proto.Stamp{Cluster: 2000, Wall: 90_000})
	s.RaiseStamp(proto.Stamp{Cluster: 1500, Wall: 100}) // neither clock goes back
	s, err := store.ParseState(s.AppendRow(nil))
	if err != nil {
		t.Fatal(err)
	}
	if past, future := s.WallWhen(1000), s.WallAt(3000); past != 5000 || future != 91_000 {
		t.Errorf("the past event is at %d, and the deadline at %d", past, future)
	}
}

func TestStateOfANewerReleaseIsRefused(t *testing.T) {
	newerRow := new(store.State).AppendRow(nil)
	newerRow[0]++
	for _, row := range [][]byte{newerRow, (&store.State{Level: feature.Max + 1}).AppendRow(nil)} {
		if _, err := store.ParseState(row); !errors.As(err, new(*proto.UnknownError)) {
			t.Errorf("row %x: %v", row, err)
		}
	}
}
