package devcmd

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/input/shell"
)

// explainTakenPort adds the remedy to the error of a port that is in use. argv is the command line that failed.
func (o *devOptions) explainTakenPort(err error, argv []string) error {
	if pids := local.Running(o.data); len(pids) > 0 {
		return fmt.Errorf("a cluster already runs on %s\nhint: use it, or stop its `tercet dev` with Ctrl-C; if that has ended, run: kill %s", o.data, strings.Join(pids, " "))
	}
	end := len(argv) // of the flags
	if dashes := slices.Index(argv, "--"); dashes >= 0 {
		end = dashes
	}
	flags := o.freePortFlags(local.PortFree)
	switch {
	case len(flags) == 0:
		return err
	case strings.Contains(o.upstream+o.app, "@"): // the command line may hold a password
		return fmt.Errorf("%w\nhint: to use free ports, add: %s", err, shell.Line(flags...))
	}
	return fmt.Errorf("%w\nhint: to use free ports, run: %s", err, shell.Line(slices.Concat(argv[:end], flags, argv[end:])...))
}

// freePortFlags returns the flags that move each range with a taken port to the next free one, or nil if there is none nearby.
func (o *devOptions) freePortFlags(free func(port int) bool) (flags []string) {
	const attempts = 100
	clusters := max(len(o.regions), o.cells)
	var chosen []int
	unusable := func(port int) bool { return port > 65535 || slices.Contains(chosen, port) || !free(port) }
ranges:
	for _, r := range []struct {
		flag                  string
		first, each, clusters int
	}{
		{"--http-port", o.httpPort, 3, clusters}, {"--peer-port", o.peerPort, 3, clusters},
		{"--valkey-port", o.valkeyPort, o.valkeyPorts(), max(len(o.regions), 1)},
	} {
		if r.first == 0 {
			continue
		}
		ports := make([]int, r.each*r.clusters)
		for step := range attempts {
			for i := range ports {
				ports[i] = r.first + (step+i/r.each)*devPortStep + i%r.each
			}
			if !slices.ContainsFunc(ports, unusable) {
				chosen = append(chosen, ports...)
				if step > 0 {
					flags = append(flags, r.flag, strconv.Itoa(ports[0]))
				}
				continue ranges
			}
		}
		return nil
	}
	return flags
}
