package tasks

import (
	"errors"
	"testing"
	"time"
)

func TestStop(t *testing.T) {
	g := New()
	var slept error
	if !g.Go(func() { slept = g.Sleep(t.Context(), time.Hour) }) {
		t.Fatal("a running group refused work")
	}
	g.Stop()
	g.Stop()
	g.Wait()
	if !errors.Is(slept, ErrClosed) || !g.Stopping() {
		t.Errorf("the sleep ended with %v, stopping: %t", slept, g.Stopping())
	}
	if g.Go(func() { t.Error("a stopped group ran work") }) {
		t.Error("a stopped group accepted work")
	}
}
