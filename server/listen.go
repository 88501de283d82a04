package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
)

// CheckBind refuses an address that others than this machine could reach, unless requests are authenticated or
// insecure says that this is meant. It looks at the address only and opens nothing. A nil error with public set
// means: allowed, worth a warning when requests are not authenticated.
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

// Listen opens the listeners of an address. Without a host that is 127.0.0.1 and, where the machine has it, ::1, both
// on the same port; port 0 takes one that is free on both.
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
	// A free port on 127.0.0.1 may be taken on ::1; then another one is drawn.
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
		case !addressTaken(err):
			return []net.Listener{four}, nil // no IPv6 here
		}
		four.Close()
		if port != "0" || attempt == 10 {
			return nil, err
		}
	}
}

// addressTaken reports whether another socket has the address.
func addressTaken(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }
