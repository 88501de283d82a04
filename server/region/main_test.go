package region

import (
	"flag"
	"runtime/debug"
	"slices"
	"testing"
	"time"
)

func TestMain(m *testing.M) {
	// A busy machine must not look like an outage or an election. The tests' outages are refused connections.
	probeTimeout, askTimeout = time.Minute, time.Minute
	// The tests mostly wait for their nodes to elect themselves, so they all run at once.
	// With the race detector they mostly compute, and that many would starve each other into the cells' timeouts.
	flag.Parse()
	if build, _ := debug.ReadBuildInfo(); !slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		flag.Set("test.parallel", "16")
	}
	m.Run()
}
