package e2e

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// refusesStrangers fails the test unless a node's peer address is closed to everybody without a certificate, however they
// try.
func refusesStrangers(t *testing.T, n *harness.Node) {
	t.Helper()
	hello := []byte("\x00\x00\x00\x20 anything that is no handshake of TLS")
	plain, err := net.Dial("tcp", n.Peer)
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	_ = plain.SetDeadline(time.Now().Add(time.Minute))
	_, _ = plain.Write(hello)
	// The only clear text is one fixed refusal frame (header, checksum, code, reason), which names neither node nor cluster.
	const refusal = ")\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" + "\x93;\x8a\xf9" + "\t\x00this cluster requires TLS between nodes"
	if got, _ := io.ReadAll(plain); string(got) != refusal {
		t.Errorf("%s answers in clear text: %q", n.ID, got)
	}
	for _, protocols := range [][]string{nil, {"tercet-enrol/1"}, {"tercet-enrol/1", "h2"}, {"h2"}} {
		conn, err := tls.Dial("tcp", n.Peer, &tls.Config{InsecureSkipVerify: true, NextProtos: protocols})
		if err != nil {
			continue
		}
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		_, _ = conn.Write(hello)
		if got, _ := io.ReadAll(conn); len(got) > 0 {
			t.Errorf("%s answers somebody without a certificate (%q): %q", n.ID, protocols, got)
		}
		conn.Close()
	}
}

// worksThrough fails the test unless a message that one node takes can be received through another one.
func worksThrough(t *testing.T, from, to *harness.Node, topic string) {
	t.Helper()
	publish(t, client(t, from), topic, []byte("through "+from.ID))
	if got := receiveAll(t, client(t, to), topic, "g"); len(got) != 1 {
		t.Errorf("%d messages from %s arrived through %s, want 1", len(got), from.ID, to.ID)
	}
}

// TestJoinToken: three nodes that share a founding token form a cluster whose nodes show each other certificates; a fourth
// one gets in with a one-time token; nobody else does.
func TestJoinToken(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := harness.New(t, harness.Options{Nodes: 4})
	var peers []string
	for _, n := range c.Nodes[:3] {
		peers = append(peers, n.ID+"="+n.Peer)
	}
	made, _, code := tercet(t, time.Minute, "cluster", "token", "create", "--founding")
	if code != 0 {
		t.Fatalf("make a founding token: exit %d", code)
	}
	founding := strings.TrimSpace(made)
	for _, n := range c.Nodes[:3] {
		n.StartWith("--peers", strings.Join(peers, ","), "--peer-token", founding)
	}
	c.WaitInSync("a", "b", "c")
	n1, n4 := c.Nodes[0], c.Nodes[3]
	for _, n := range c.Nodes[:3] {
		refusesStrangers(t, n)
	}
	worksThrough(t, n1, c.Nodes[1], "before")

	// A certificate once obtained is all that a node needs, and the founders give the authority's key away.
	for _, n := range c.Nodes[:3] {
		harness.Until(t, time.Minute, n.ID+" to give the authority's key away", func() error {
			if _, err := os.Stat(filepath.Join(n.Data, "tls", "authority.json")); !os.IsNotExist(err) {
				return errors.Join(errNotYet, err)
			}
			return nil
		})
		if info, err := os.Stat(filepath.Join(n.Data, "tls", "node.pem")); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: node.pem: %v, %v", n.ID, info, err)
		}
	}
	c.Nodes[2].Stop()
	c.Nodes[2].StartWith()
	c.WaitInSync("a", "b", "c")

	// Without a token, or with another cluster's, a node does not get in even if it was invited.
	stranger, _, _ := tercet(t, time.Minute, "cluster", "token", "create", "--founding")
	n4.StartWith("--join", n1.Peer, "--peer-token", strings.TrimSpace(stranger))
	if _, errs, code := tercet(t, time.Minute, "cluster", "add", "n4", "--server", n1.URL()); code != 0 {
		t.Fatalf("add n4: exit %d: %s", code, errs)
	}
	harness.Until(t, time.Minute, "n1 to refuse a certificate of another authority", func() error {
		log, err := os.ReadFile(n1.Log)
		if err != nil || !bytes.Contains(log, []byte("connection without a valid certificate")) {
			return errors.Join(errNotYet, err)
		}
		return nil
	})
	n4.Kill()
	n4.Wipe()

	token, errs, code := tercet(t, time.Minute, "cluster", "token", "create", "n4", "--server", n1.URL())
	token = strings.TrimSpace(token)
	if code != 0 || !strings.HasPrefix(token, "tercet-join-") {
		t.Fatalf("make a join token: exit %d: %s%s", code, token, errs)
	}
	// As another node it is refused, and stays good for the one it is for.
	_, errs, code = tercet(t, time.Minute, "server", "--node-id", "n5", "--data", filepath.Join(c.Dir, "n5"), "--http", harness.FreeAddr(t), "--peer", harness.FreeAddr(t),
		"--join", n1.Peer, "--peer-token", token)
	if code != exitPrecondition || !strings.Contains(errs, "is for node n4") {
		t.Errorf("another node with n4's token: exit %d: %s", code, errs)
	}
	// Before n4 starts: the earlier invitation may still be valid, and adding a member is an error.
	if _, errs, code := tercet(t, time.Minute, "cluster", "add", "n4", "--server", n1.URL()); code != 0 {
		t.Fatalf("add n4: exit %d: %s", code, errs)
	}
	n4.StartWith("--join", n1.Peer+","+c.Nodes[1].Peer, "--peer-token", token)
	c.WaitInSync("a", "b", "c", "d")
	worksThrough(t, n4, n1, "after")
	refusesStrangers(t, n4)

	_, errs, code = tercet(t, time.Minute, "server", "--node-id", "n4", "--data", filepath.Join(c.Dir, "again"), "--http", harness.FreeAddr(t), "--peer", harness.FreeAddr(t),
		"--join", n1.Peer, "--peer-token", token)
	if code != exitPrecondition || !strings.Contains(errs, "has been used") {
		t.Errorf("a second node with the token: exit %d: %s", code, errs)
	}
	if list, _, code := tercet(t, time.Minute, "cluster", "token", "list", "--server", n1.URL()); code != 0 || !strings.Contains(list, "used") {
		t.Errorf("list: exit %d: %s", code, list)
	}
	c.EqualHashes()
}

// TestRotateAuthority: the authority of the nodes' certificates is replaced while messages are published through every
// node, each of them once. A member that is away holds it up and nothing else. Afterwards the old authority's certificates
// are refused.
func TestRotateAuthority(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := harness.New(t, harness.Options{Nodes: 3})
	var peers []string
	for _, n := range c.Nodes {
		peers = append(peers, n.ID+"="+n.Peer)
	}
	founding, _, _ := tercet(t, time.Minute, "cluster", "token", "create", "--founding")
	for _, n := range c.Nodes {
		n.StartWith("--peers", strings.Join(peers, ","), "--peer-token", strings.TrimSpace(founding))
	}
	c.WaitInSync("a", "b", "c")
	n1, n3 := c.Nodes[0], c.Nodes[2]
	harness.Until(t, time.Minute, "the cluster to hold its authority", func() error {
		if _, errs, code := tercet(t, time.Minute, "cluster", "authority", "show", "--server", n1.URL()); code != 0 {
			return fmt.Errorf("exit %d: %s", code, errs)
		}
		return nil
	})
	old, err := tls.LoadX509KeyPair(filepath.Join(n1.Data, "tls", "node.pem"), filepath.Join(n1.Data, "tls", "node.pem"))
	if err != nil {
		t.Fatal(err)
	}
	// taken reports whether a node accepts the certificate that n1 had at first.
	taken := func(n *harness.Node) bool {
		conn, err := tls.Dial("tcp", n.Peer, &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{old}})
		if err != nil {
			return false
		}
		defer conn.Close()
		// In TLS 1.3 a client learns of a refusal when it reads, by an alert. A node that accepted it hangs up on nonsense.
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		_, _ = conn.Write([]byte("\x00\x00\x00\x20 anything that is no greeting of a node"))
		_, err = io.ReadAll(conn)
		return err == nil || !strings.Contains(err.Error(), "remote error: tls")
	}
	harness.Until(t, 20*time.Second, "n3 to accept n1's certificate", func() error {
		if !taken(n3) {
			return errNotYet
		}
		return nil
	})

	stop, published := make(chan struct{}), make(chan int, 2)
	for _, n := range c.Nodes[:2] {
		cl := client(t, n)
		go func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					published <- i
					return
				default:
				}
				a := cl.Publish(t.Context(), "load", fmt.Appendf(nil, "%s %d", n.ID, i), nil).Answer
				for a.Status == http.StatusTooManyRequests { // nothing happened: n3 led and hands over
					a = cl.Publish(t.Context(), "load", fmt.Appendf(nil, "%s %d", n.ID, i), nil).Answer
				}
				if a.Status != http.StatusCreated {
					t.Errorf("publish through %s: %v", n.ID, a)
				}
			}
		}()
	}
	n3.Stop()
	rotate := func(wait string) (out, errs string, code int) {
		return tercet(t, 2*time.Minute, "cluster", "authority", "rotate", "--wait", wait, "--server", n1.URL())
	}
	harness.Until(t, time.Minute, "the rotation to wait for n3 alone", func() error {
		if _, errs, code := rotate("0s"); code != exitUnavailable || !strings.Contains(errs, "waiting for: n3\n") {
			return fmt.Errorf("exit %d: %s", code, errs)
		}
		return nil
	})
	if _, errs, code := tercet(t, time.Minute, "cluster", "token", "create", "n4", "--server", n1.URL()); code != exitPrecondition {
		t.Errorf("a join token while the authority is replaced: exit %d: %s", code, errs)
	}
	n3.StartWith()
	if out, errs, code := rotate("1m"); code != 0 {
		t.Fatalf("rotate: exit %d: %s%s", code, out, errs)
	}
	c.WaitInSync("a", "b", "c")
	close(stop)
	total := <-published + <-published
	if got := receiveAll(t, client(t, n3), "load", "g"); len(got) != total {
		t.Errorf("%d messages arrived of %d", len(got), total)
	}
	for _, n := range c.Nodes {
		harness.Until(t, time.Minute, n.ID+" to forget the old authority", func() error {
			if taken(n) {
				return errNotYet
			}
			return nil
		})
	}
	// All connections anew, with the new certificates alone.
	for _, n := range c.Nodes {
		n.Stop()
		n.StartWith()
		c.WaitInSync("a", "b", "c")
	}
	worksThrough(t, n1, n3, "after")
	c.EqualHashes()
}

// TestPeerCertificateFiles: the same with an operator's own certificates. A replaced file is used without a restart, and a
// node whose certificate names another one is refused.
func TestPeerCertificateFiles(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	ours, peerArgs := testcert.New(t, t.TempDir()), map[string][]string{}
	for _, id := range []string{"n1", "n2", "n3", "n4"} {
		pair := ours.Issue(id, id, "127.0.0.1")
		peerArgs[id] = []string{"--peer-tls-cert", pair.CertFile, "--peer-tls-key", pair.KeyFile, "--peer-tls-ca", ours.CertFile}
	}
	c := harness.New(t, harness.Options{Nodes: 4})
	var peers []string
	for _, n := range c.Nodes[:3] {
		peers = append(peers, n.ID+"="+n.Peer)
	}
	for _, n := range c.Nodes[:3] {
		n.StartWith(append(peerArgs[n.ID], "--peers", strings.Join(peers, ","))...)
	}
	c.WaitInSync("a", "b", "c")
	n1, n4 := c.Nodes[0], c.Nodes[3]
	refusesStrangers(t, n1)
	worksThrough(t, n1, c.Nodes[1], "files")
	if _, errs, code := tercet(t, time.Minute, "cluster", "token", "create", "n4", "--server", n1.URL()); code != exitPrecondition {
		t.Errorf("a join token where certificates are files: exit %d: %s", code, errs)
	}

	serial := ours.Issue("n1", "n1", "127.0.0.1").Serial
	shown := int64(0)
	conn, err := tls.Dial("tcp", n1.Peer, &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
		shown = s.PeerCertificates[0].SerialNumber.Int64()
		return nil
	}})
	if err == nil {
		conn.Close()
	}
	if shown != serial {
		t.Errorf("n1 shows certificate %d after its file was replaced by %d", shown, serial)
	}

	if _, errs, code := tercet(t, time.Minute, "cluster", "add", "n4", "--server", n1.URL()); code != 0 {
		t.Fatalf("add n4: exit %d: %s", code, errs)
	}
	n4.StartWith(append(peerArgs["n3"], "--join", n1.Peer)...)
	harness.Until(t, time.Minute, "n4 to be refused with n3's certificate", func() error {
		log, err := os.ReadFile(n1.Log)
		if err != nil || !bytes.Contains(log, []byte("not for node n4")) {
			return errors.Join(errNotYet, err)
		}
		return nil
	})
	n4.Kill()
	n4.Wipe()
	n4.StartWith(append(peerArgs["n4"], "--join", n1.Peer)...)
	c.WaitInSync("a", "b", "c", "d")
	worksThrough(t, n4, n1, "after")
	c.EqualHashes()
}

// TestHTTPS: everything clients do works behind TLS, over HTTP/2 and HTTP/1.1: sending, receiving, waiting for messages,
// 4 MiB streams, the state of pushes through every node. A replaced certificate is used without a restart.
func TestHTTPS(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	ours := testcert.New(t, t.TempDir())
	pair := ours.Issue("http", "localhost", "127.0.0.1")
	secure := &tls.Config{RootCAs: ours.Pool}
	c := harness.Start(t, harness.Options{Args: pushArgs,
		TLS: &harness.Certificates{CA: ours.CertFile, ServerCert: pair.CertFile, ServerKey: pair.KeyFile, Client: secure}})
	followers, leader := c.Followers()

	for _, n := range []*harness.Node{leader, followers[0]} {
		cl := client(t, n)
		p := publish(t, cl, "tls-"+n.ID, []byte("hello"))
		if p.Answer.Proto != "HTTP/2.0" {
			t.Errorf("%s answers in %s", n.ID, p.Answer.Proto)
		}
		// A receive that waits is woken by a message that comes later, through another node.
		topic := "wait-" + n.ID
		publish(t, cl, topic, []byte("first"))
		receiveAll(t, cl, topic, "g")
		got := make(chan string, 1)
		go func() {
			ds, a := cl.Receive(t.Context(), harness.Receive{Topic: topic, Group: "g", Max: 1, Visibility: 30 * time.Second, Wait: 50 * time.Second})
			if len(ds) != 1 {
				got <- fmt.Sprint(a)
				return
			}
			got <- string(ds[0].Body)
		}()
		publish(t, client(t, followers[1]), topic, []byte("later"))
		if body := <-got; body != "later" {
			t.Errorf("a receive waiting at %s got %s", n.ID, body)
		}
		big := bytes.Repeat([]byte("0123456789abcdef"), 4<<16)
		publish(t, cl, "big-"+n.ID, big)
		for _, d := range receiveAll(t, cl, "big-"+n.ID, "g") {
			if !bytes.Equal(d.Body, big) {
				t.Errorf("%d bytes came back of %d through %s", len(d.Body), len(big), n.ID)
			}
		}
		// Many at the same time share a connection.
		results := make(chan harness.Answer, 50)
		for i := range cap(results) {
			go func() { results <- cl.Publish(t.Context(), "many", fmt.Appendf(nil, "%d", i), nil).Answer }()
		}
		for range cap(results) {
			if a := <-results; a.Status != http.StatusCreated {
				t.Errorf("one of many: %v", a)
			}
		}
		// Clients of HTTP/1.1 are served as before.
		one := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ours.Pool, NextProtos: []string{"http/1.1"}}}}
		res, err := one.Post(n.URL()+"/api/v3/topic/one", "text/plain", strings.NewReader("x"))
		if err != nil || res.StatusCode != http.StatusCreated || res.ProtoMajor != 1 {
			t.Errorf("HTTP/1.1: %v, %v", res, err)
		}
		if err == nil {
			res.Body.Close()
		}
		one.CloseIdleConnections()
	}
	if got := receiveAll(t, client(t, leader), "many", "g"); len(got) != 100 {
		t.Errorf("%d of 100 messages arrived", len(got))
	}

	// The pushes' state is the leader's; it is asked for by node, not by the address that clients use.
	called := make(chan struct{}, 16)
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		called <- struct{}{}
		w.WriteHeader(http.StatusInternalServerError)
	}))
	defer endpoint.Close()
	s := subscribe(t, client(t, followers[0]), map[string]any{"topic": "pushed", "consumerGroup": "g", "url": endpoint.URL})
	publish(t, client(t, followers[1]), "pushed", []byte("x"))
	<-called
	for _, n := range c.Nodes {
		harness.Until(t, time.Minute, "the state of pushes through "+n.ID, func() error {
			a := client(t, n).Do(t.Context(), http.MethodGet, "/v1/subscriptions/"+s.ID, nil, nil)
			if a.Status != http.StatusOK || !bytes.Contains(a.Body, []byte(`"requests":`)) {
				return fmt.Errorf("%v", a)
			}
			return nil
		})
	}

	// The command line trusts the authority that it is given, and no other.
	if out, errs, code := tercet(t, time.Minute, "cluster", "status", "--server", leader.URL(), "--ca", ours.CertFile); code != 0 {
		t.Errorf("the command line over TLS: exit %d: %s%s", code, out, errs)
	}
	if _, errs, code := tercet(t, time.Minute, "cluster", "status", "--server", leader.URL()); code == 0 {
		t.Errorf("the command line trusts an unknown authority: %s", errs)
	}

	serial := ours.Issue("http", "localhost", "127.0.0.1").Serial
	if err := leader.Process().Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, time.Minute, "the replaced certificate to be used", func() error {
		conn, err := tls.Dial("tcp", leader.HTTP, secure)
		if err != nil {
			return err
		}
		defer conn.Close()
		if shown := conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); shown != serial {
			return fmt.Errorf("certificate %d is shown, want %d", shown, serial)
		}
		return nil
	})
}

// TestLoopbackOnly: without any security a node is reachable from its own machine only and says so; other addresses are
// refused with what they need.
func TestLoopbackOnly(t *testing.T) {
	beside(t)
	c := harness.Start(t, harness.Options{Nodes: 1})
	log, err := os.ReadFile(c.Nodes[0].Log)
	if err != nil || !bytes.Contains(log, []byte("HTTP is bound to the loopback interface only")) {
		t.Errorf("the log does not say that the node is bound to loopback only: %v", err)
	}
	for flag, remedy := range map[string]string{"--http": "--insecure", "--peer": "--insecure"} {
		args := []string{"server", "--node-id", "n1", "--data", filepath.Join(c.Dir, "open")}
		_, errs, code := tercet(t, time.Minute, append(args, flag, "0.0.0.0:0")...)
		if code != 2 || !strings.Contains(errs, flag) || !strings.Contains(errs, remedy) {
			t.Errorf("%s on all interfaces: exit %d: %s", flag, code, errs)
		}
	}
}
