package servercmd

import "testing"

func TestCollectorTargetExceedsOnlySmallBudgets(t *testing.T) {
	for budget, want := range map[int64]int64{16: 179, 128: 179, 256: 280, 400: 400, 512: 512, 1024: 1024, 65536: 65536} {
		if got := collectorTarget(budget<<20) >> 20; got != want {
			t.Errorf("a budget of %d MiB has the target %d MiB, want %d", budget, got, want)
		}
	}
}

func TestMemoryLimitNeedsAUnit(t *testing.T) {
	for limit, valid := range map[int64]bool{0: true, 512: false, 512 << 20: true} {
		if err := (&serverOptions{memoryLimit: limit}).checkMemoryLimit(); (err == nil) != valid {
			t.Errorf("%d: %v", limit, err)
		}
	}
}
