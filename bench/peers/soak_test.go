package main

import (
	"slices"
	"testing"
)

func TestGaugeGrowth(t *testing.T) {
	var gauges []*gauge
	for _, shape := range []struct {
		name string
		at   func(i int) int
	}{
		{"plateau", func(i int) int { return 40 * min(i, 20) }},
		{"sawtooth", func(i int) int { return 500 + 60*(i%7) }},
		{"late spike", func(i int) int { return 100 + 5000*(i/88) }},
		{"leak", func(i int) int { return 400 + 3*i }},
	} {
		g := &gauge{name: shape.name, share: 0.1, slack: 8}
		for i := range soakSamples {
			g.samples = append(g.samples, float64(shape.at(i)))
		}
		gauges = append(gauges, g)
	}
	if table, growing := gaugeTable(gauges); !slices.Equal(growing, []string{"leak"}) {
		t.Errorf("growing: %v\n%s", growing, table)
	}
}
