package peer

import (
	"context"
	"net"
	"testing"

	"tercet.dev/tercet/internal/testing/faultproxy"
)

// podListener makes its connections come from 192.0.2.7.
type podListener struct{ net.Listener }

func (l podListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return podConn{c}, err
}

type podConn struct{ net.Conn }

func (podConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 7), Port: 50000} }

func TestNodeIsReachedDespiteStaleDNS(t *testing.T) {
	b := start(t, "b")
	a := start(t, "a", func(o *Options) {
		o.Listener = podListener{listen(t)}
		o.Dial = func(_ context.Context, address string) (net.Conn, error) {
			if address != "192.0.2.7:7400" {
				return nil, context.DeadlineExceeded
			}
			return net.Dial("tcp", b.Addr().String())
		}
	})
	a.SetPeers(map[ID]string{b.ID(): "b.invalid:7400"})
	a.awaitEvent(t, TimedOut, Control)
	b.SetPeers(table(a))
	a.awaitEvent(t, Up, Control)
	snapshot, err := a.Dial(patient(t), b.ID(), Snapshot)
	if err != nil {
		t.Fatal(err)
	}
	snapshot.Close()
}

func TestDeadNodeBehindAProxy(t *testing.T) {
	a, b := start(t, "a"), start(t, "b")
	proxy := faultproxy.New(t, b.Addr().String())
	b.SetPeers(table(a))
	b.awaitEvent(t, Up, Control)
	a.SetPeers(map[ID]string{b.ID(): proxy.Addr()})
	a.awaitEvent(t, Up, Control)

	// While b is connected, only the proxy is at fault.
	closed := listen(t)
	closed.Close()
	proxy.Lead(closed.Addr().String())
	proxy.Cut()
	for range 3 {
		a.awaitEvent(t, Failed, Control)
	}
	b.Close()
	if e := a.awaitEvent(t, PortRefused, Control); !e.Redial {
		t.Errorf("%+v is no redial", e)
	}
}
