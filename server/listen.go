package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
)

// CheckBind rejects a listen address that other machines can reach, unless requests are authenticated or insecure is set. It opens no
// socket. public reports whether other machines can reach the address, so that the caller can warn if there is no authentication.
func CheckBind(addr string, authenticated, insecure bool) (public bool, err error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false, fmt.Errorf("address %q: want HOST:PORT or :PORT", addr)
	}
	if loopback(host) {
		return false, nil
	}
	if authenticated || insecure {
		return true, nil
	}
	return true, fmt.Errorf("address %q can be reached from other machines: configure tokens (auth in the --config file) or --tls-client-ca, or pass --insecure to serve without authentication", addr)
}

func loopback(host string) bool {
	if host == "" || host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.Unmap().IsLoopback()
}

// Listen opens the listeners for an address. With an empty host it listens on 127.0.0.1 and, if available, on ::1, with the same port.
// Port 0 picks a port that is free on both.
func Listen(ctx context.Context, addr string) ([]net.Listener, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, fmt.Errorf("address %q: want HOST:PORT or :PORT", addr)
	}
	var config net.ListenConfig
	if host != "" {
		l, err := config.Listen(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		return []net.Listener{l}, nil
	}
	// A port that is free on 127.0.0.1 may be taken on ::1. Then try another.
	for attempt := 0; ; attempt++ {
		four, err := config.Listen(ctx, "tcp4", net.JoinHostPort("127.0.0.1", port))
		if err != nil {
			return nil, err
		}
		_, bound, _ := net.SplitHostPort(four.Addr().String())
		six, err := config.Listen(ctx, "tcp6", net.JoinHostPort("::1", bound))
		switch {
		case err == nil:
			return []net.Listener{four, six}, nil
		case !errors.Is(err, syscall.EADDRINUSE):
			return []net.Listener{four}, nil // IPv6 is unavailable, so listen on IPv4 only
		}
		four.Close()
		if port != "0" || attempt == 10 {
			return nil, err
		}
	}
}
