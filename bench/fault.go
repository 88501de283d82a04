package bench

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"tercet.dev/tercet/internal/syncutil"
)

// faultTerminate is the fault that sends SIGTERM. Only the TermLeader disruption uses it.
const faultTerminate FaultKind = "terminate"

// signalProcess sends a signal. It is not an error if the process has exited.
func signalProcess(pid int, sig syscall.Signal) error {
	if pid <= 0 { // kill(2) would signal a whole process group
		return errors.New("the node is not running")
	}
	if err := syscall.Kill(pid, sig); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// inject injects one fault. It resumes paused nodes and remounts volumes itself, but does not restart killed nodes.
func inject(ctx context.Context, f FaultDone, pids map[string]int, volumes map[string]*Volume) (err error) {
	each := func(do func(id string) error) {
		for _, id := range f.Victims {
			err = errors.Join(err, do(id))
		}
	}
	send := func(sig syscall.Signal) { each(func(id string) error { return signalProcess(pids[id], sig) }) }
	switch f.Kind {
	case FaultKill:
		send(syscall.SIGKILL)
	case faultTerminate:
		send(syscall.SIGTERM)
	case FaultPause:
		send(syscall.SIGSTOP)
		syncutil.Sleep(ctx, f.For)
		send(syscall.SIGCONT)
	case FaultPower:
		// Stop the nodes first, so that none acknowledges a write that its disk has just lost.
		send(syscall.SIGSTOP)
		each(func(id string) error { return volumes[id].cut() })
		send(syscall.SIGKILL)
		each(func(id string) error { return volumes[id].restore() })
	default:
		return fmt.Errorf("unknown fault %q", f.Kind)
	}
	return err
}

// inBackground returns two functions: begin, a Hooks.Begin callback that starts f in a goroutine, and wait, which waits for f's result.
func inBackground(f func() error) (begin func(), wait func() error) {
	result := make(chan error, 1)
	return func() { go func() { result <- f() }() }, func() error { return <-result }
}

// faultLoad publishes uniquely numbered messages to all nodes during faults, and records which ones were acknowledged.
type faultLoad struct {
	HTTPDriver
	ledger *Ledger
}

func newFaultLoad(s *Subject, w Workload) (*faultLoad, error) {
	w.Stamped, w.Batch, w.Consumers = true, 1, 0
	if err := w.Validate(); err != nil {
		return nil, err
	}
	if s.Pids == nil {
		return nil, errors.New("faults can be injected only into nodes that the benchmark started")
	}
	l := &faultLoad{HTTPDriver{Addrs: s.httpAddrs(), Workload: w, Timeout: disruptedTimeout}, NewLedger()}
	return l, l.Prepare()
}

// run runs the workload, and calls faults concurrently once the warm-up has ended. It returns when both are done. hooks.Published must
// be set.
func (l *faultLoad) run(ctx context.Context, hooks Hooks, faults func(context.Context) error) (*Result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	begin, wait := inBackground(func() error { return faults(ctx) })
	published := hooks.Published
	hooks.Begin = begin
	hooks.Published = func(i int, ack Ack, err error) {
		published(i, ack, err)
		if err == nil {
			l.ledger.Acknowledged(ack.Stamp)
		}
	}
	result, err := Run(ctx, l.Workload, &l.HTTPDriver, hooks)
	if err != nil {
		return nil, err
	}
	return result, wait()
}
