package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// Postgres does its work in child processes, which come and go with its connections. The functions here add them to their server.

// procFile returns a file of /proc/PID, or "" if the process has exited.
func procFile(pid int, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
	return string(text)
}

// childrenOf returns the children of a process's first thread.
func childrenOf(pid int) (children []int) {
	for word := range strings.FieldsSeq(procFile(pid, fmt.Sprintf("task/%d/children", pid))) {
		child, _ := strconv.Atoi(word)
		children = append(children, child)
	}
	return children
}

// childrenCPU returns the CPU time of the processes' children, including those that have exited.
func childrenCPU(pids map[string]int) (sum time.Duration) {
	for _, pid := range pids {
		for _, child := range childrenOf(pid) {
			usage, _ := bench.ReadProcess(child) // one that has just exited counts below
			sum += usage.CPU()
		}
		// Fields 16 and 17 are the ticks of exited children. Field 3 is the first after the command.
		stat := procFile(pid, "stat")
		if fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]); len(fields) > 17-3 {
			user, _ := strconv.Atoi(fields[16-3])
			system, _ := strconv.Atoi(fields[17-3])
			sum += time.Duration(user+system) * 10 * time.Millisecond
		}
	}
	return sum
}

// familyUsage returns the disk writes and memory of a process and its children. Memory that they share counts once.
func familyUsage(pid int) (bench.ProcessUsage, error) {
	usage, err := bench.ReadProcess(pid) // Written includes the children that have exited
	children := childrenOf(pid)
	if len(children) > 0 {
		usage.RSS = proportionalSize(pid)
	}
	for _, child := range children {
		own, _ := bench.ReadProcess(child)
		usage.Written, usage.RSS = usage.Written+own.Written, usage.RSS+proportionalSize(child)
	}
	return usage, err
}

// proportionalSize returns a process's resident memory, with each shared page divided among its users.
func proportionalSize(pid int) int64 {
	var kib int64
	_, rest, _ := strings.Cut(procFile(pid, "smaps_rollup"), "\nPss:")
	_, _ = fmt.Sscan(rest, &kib) // 0 for a process that has exited
	return kib << 10
}
