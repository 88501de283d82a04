package compat

import (
	"net"
	"os"
	"syscall"
)

var pid = os.Getpid()

func cpuSeconds() (sys, user float64) {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0, 0
	}
	return float64(u.Stime.Nano()) / 1e9, float64(u.Utime.Nano()) / 1e9
}

func localPort(nc net.Conn) string {
	_, port, err := net.SplitHostPort(nc.LocalAddr().String())
	if err != nil {
		return "0"
	}
	return port
}
