package push

import (
	"testing"

	"tercet.dev/tercet/raft"
)

func TestPartsOfHeadersAreHidden(t *testing.T) {
	s := &target{Headers: map[string]string{"authorization": "Bearer secret/one", "cookie": "a=1; b=secret-two"}}
	for _, echo := range []string{"Bearer secret/one", "secret/one", "secret%2Fone", "secret-two"} {
		if got := s.hideHeaders("1 invalid: " + echo); got != "1 invalid: (hidden)" {
			t.Errorf("%q is recorded as %q", echo, got)
		}
	}
}

func TestHeadersNeedUpgradedNodes(t *testing.T) {
	s := &Subscription{Headers: map[string]string{"x-key": "value"}}
	for version, refused := range map[string]bool{"0.7.0": true, "0.6.0-dev.12": true, "0.8.0-dev": false, "0.10.0": false} {
		nodes := []raft.NodeStatus{{Version: "0.8.0"}, {Version: version}}
		if err := s.checkHeaderSupport(nodes); (err != nil) != refused || new(Subscription).checkHeaderSupport(nodes) != nil {
			t.Errorf("beside %s: %v", version, err)
		}
	}
}
