package compat

import "testing"

func TestOutboxesAreOutOfReach(t *testing.T) {
	_, addr := start(t, Options{Backend: newFake(), ReserveOutboxes: true})
	c := dial(t, addr)
	for _, line := range []string{"XRANGE tercet:deferred:iad1 - +", "DEL k tercet:deferred:iad1", "RENAME k tercet:deferred:iad1"} {
		c.want(line, "-NOPERM No permissions to access a key")
	}
	c.want("XLEN tercet:deferred", ":0")

	_, addr = start(t, Options{Backend: newFake()})
	dial(t, addr).want("XLEN tercet:deferred:iad1", ":0")
}
