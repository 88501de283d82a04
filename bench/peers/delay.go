package main

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/bench"
)

// link returns the address of a TCP proxy to target that adds rtt to each round trip, or target itself if rtt is 0. Unlike netem, the
// proxy needs no privileges and affects no other process. rewrite, unless nil, may edit each chunk that target sends.
func (h *host) link(target string, rtt time.Duration, rewrite func([]byte)) (string, error) {
	if rtt == 0 {
		return target, nil
	}
	listener, err := h.listen(func(client net.Conn) {
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		go relay(server, client, rtt/2, nil)
		relay(client, server, rtt/2, rewrite)
	})
	if err != nil {
		return "", err
	}
	return listener.Addr().String(), nil
}

// listen serves connections on a loopback port until the host is closed.
func (h *host) listen(serve func(net.Conn)) (net.Listener, error) {
	listener, err := net.Listen("tcp", loopback(0))
	if err != nil {
		return nil, err
	}
	go func() {
		<-h.closed
		listener.Close()
	}()
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				serve(conn)
			}()
		}
	}()
	return listener, nil
}

// relay copies from src to dst, writing each chunk a fixed delay after it arrived, and then closes dst. It keeps reading while chunks
// wait, so it adds latency without limiting throughput.
func relay(dst, src net.Conn, delay time.Duration, rewrite func([]byte)) {
	defer dst.Close()
	// An idle Go process rounds its timers up to a millisecond. A timerfd wakes the network poller on time.
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return
	}
	timer := os.NewFile(uintptr(fd), "timerfd")
	defer timer.Close()

	type chunk struct {
		due  time.Time
		data []byte
	}
	inFlight := make(chan chunk, 1024)
	go func() {
		defer close(inFlight)
		for buf := make([]byte, 256<<10); ; {
			n, err := src.Read(buf)
			if err != nil {
				return
			}
			inFlight <- chunk{time.Now().Add(delay), bytes.Clone(buf[:n])}
		}
	}()
	var expirations [8]byte
	for c := range inFlight {
		if left := time.Until(c.due); err == nil && left > 0 {
			if err = unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(left))}, nil); err == nil {
				_, err = timer.Read(expirations[:])
			}
		}
		if rewrite != nil {
			rewrite(c.data)
		}
		if err == nil {
			_, err = dst.Write(c.data)
		}
		if err != nil {
			src.Close() // closing src ends the reading goroutine, and so this loop
		}
	}
}

// roundTrip measures the actual median round-trip time through a proxy that adds the delay rtt.
func (h *host) roundTrip(rtt time.Duration) (time.Duration, error) {
	echo, err := h.listen(func(conn net.Conn) { _, _ = io.Copy(conn, conn) }) // an echo server; a failure shows up at the client
	if err != nil {
		return 0, err
	}
	addr, err := h.link(echo.Addr().String(), rtt, nil)
	if err != nil {
		return 0, err
	}
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	times := bench.NewHistogram()
	for range 200 {
		var ping [1]byte
		began := time.Now()
		_, sendErr := conn.Write(ping[:])
		if _, err := conn.Read(ping[:]); err != nil || sendErr != nil {
			return 0, errors.Join(sendErr, err)
		}
		times.Record(time.Since(began))
	}
	return times.Quantile(50), nil
}
