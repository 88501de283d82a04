package api

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitForASlotEndsOnlyBehindSilentServers(t *testing.T) {
	for want, result := range map[int32]*Error{100: nil, 3: {Message: "timeout"}} {
		synctest.Test(t, func(t *testing.T) {
			s := slots{taken: make(chan struct{}, 1), patience: 5 * time.Second}
			var requests atomic.Int32
			var all sync.WaitGroup
			for range 100 {
				all.Go(func() {
					if _, e := s.take(t.Context()); e == nil {
						requests.Add(1)
						time.Sleep(2 * time.Second)
						s.release(result)
					}
				})
			}
			all.Wait()
			if requests.Load() != want {
				t.Errorf("%d requests, want %d", requests.Load(), want)
			}
		})
	}
}
