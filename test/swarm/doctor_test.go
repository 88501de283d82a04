package swarm

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A finding is a line of `tercet doctor -o json`.
type finding struct {
	Check, Status, Message, Fix string
	Cell                        int
}

// problem reports whether a finding says that the installation is impaired. The applications cause
// some failures themselves. A cell that lacks a change may be only a warning.
func (f finding) problem() bool {
	return f.Status == "fail" && !slices.Contains([]string{"groups", "endpoints", "schedules", "clock"}, f.Check) ||
		f.Status == "warn" && (f.Check == "cells" || f.Check == "nodes")
}

func (w *world) findings() (all []finding, err error) {
	out, err := w.cli(w.cells[0], "doctor -o json --timeout 2s")
	for line := range strings.Lines(out) {
		if f := new(finding); json.Unmarshal([]byte(line), f) == nil && f.Check != "" {
			all, err = append(all, *f), nil
		}
	}
	return all, err
}

// followDoctor returns the problems that doctor finds, and runs a scrub if it advises one.
func (w *world) followDoctor() error {
	if w.isGateway() {
		return nil
	}
	all, err := w.findings()
	for _, f := range all {
		if !f.problem() {
			continue
		}
		w.Logf("  doctor: %+v", f)
		err = errors.Join(err, fmt.Errorf("doctor: %s: %s", f.Message, f.Fix))
		if strings.Contains(f.Fix, "`tercet cluster scrub`") || strings.Contains(f.Fix, "`tercet cluster scrub --server ") {
			w.cli(w.cells[f.Cell], "cluster scrub")
		}
	}
	return err
}

// doctor checks that doctor finds a problem while a node is down.
func (w *world) doctor(args) {
	for _, c := range w.cells {
		i := slices.IndexFunc(c.nodes, func(n *node) bool { return !n.Alive() && n != w.neighbour() })
		if i < 0 {
			continue
		}
		if all, err := w.findings(); w.checks.applies("doctor", err == nil) && !slices.ContainsFunc(all, finding.problem) {
			w.report("doctor", "", "it finds no problem while %s is down", c.nodes[i].ID)
		}
		return
	}
}

// auditDoctor checks that doctor passes, and mentions lost messages and failing schedules.
func (w *world) auditDoctor() {
	w.awaitHealth(w.followDoctor)
	var wanted []string
	lossy := false
	for _, a := range w.apps {
		lossy = lossy || a.lossy
		if a.failing {
			wanted = append(wanted, strconv.Quote(a.topic+"-full"))
		}
	}
	err := poll(auditTime, func() error {
		all, err := w.findings()
		return cmp.Or(err, omission(all, lossy, wanted))
	})
	if err != nil {
		w.report("doctor", "", "%v", err)
	}
}

func omission(all []finding, lossy bool, schedules []string) error {
	says := func(text string) bool {
		return slices.ContainsFunc(all, func(f finding) bool { return strings.Contains(f.Message, text) })
	}
	if lossy && says("no group has lost") {
		return errors.New("it denies the losses that groups report")
	}
	for _, name := range schedules {
		if !says("schedule " + name) {
			return fmt.Errorf("it omits the schedule %s, whose every tick is refused", name)
		}
	}
	return nil
}
