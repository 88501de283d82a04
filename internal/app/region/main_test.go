package region

import (
	"flag"
	"testing"
	"time"
)

func TestMain(m *testing.M) {
	// A busy machine must not look like an outage or an election. The tests' outages are refused connections.
	probeTimeout, askTimeout = time.Minute, time.Minute
	// The tests mostly wait for their nodes to elect themselves, so they all run at once.
	flag.Parse()
	flag.Set("test.parallel", "16")
	m.Run()
}
