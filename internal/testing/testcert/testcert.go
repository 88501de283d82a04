// Package testcert creates certificate authorities and certificates for tests.
package testcert

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Pair is a certificate with its key: in memory, as PEM, and in the files NAME.pem and NAME.key.
type Pair struct {
	TLS               tls.Certificate
	CertPEM, KeyPEM   []byte
	CertFile, KeyFile string
	Serial            int64
}

// Authority is a certificate authority. Its own pair is named "ca" and has serial number 1; the others count up from there.
// All authorities have the same subject, so that only the signature tells them apart.
type Authority struct {
	Pair
	// Pool holds only this authority.
	Pool *x509.CertPool

	tb     testing.TB
	dir    string
	issued int64
}

// New creates an authority that writes its files to dir.
func New(tb testing.TB, dir string) *Authority {
	tb.Helper()
	a := &Authority{tb: tb, dir: dir, Pool: x509.NewCertPool()}
	a.Pair = a.Sign("ca", &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	a.Pool.AddCert(a.TLS.Leaf)
	return a
}

// Issue creates a certificate for servers and clients with the common name name. hosts are DNS names or IP addresses.
func (a *Authority) Issue(name string, hosts ...string) Pair {
	a.tb.Helper()
	return a.Sign(name, Template(hosts...))
}

// Template returns a template for Sign that names the hosts and does not restrict the key's usage.
func Template(hosts ...string) *x509.Certificate {
	c := new(x509.Certificate)
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	return c
}

// Sign creates a certificate from a template, which expires in a day unless NotAfter is set. It replaces the files of an
// earlier certificate with that name atomically, the key first.
func (a *Authority) Sign(name string, c *x509.Certificate) Pair {
	a.tb.Helper()
	a.issued++
	c.SerialNumber, c.Subject, c.NotBefore = big.NewInt(a.issued), pkix.Name{CommonName: name}, time.Now().Add(-time.Hour)
	if c.NotAfter.IsZero() {
		c.NotAfter = time.Now().Add(24 * time.Hour)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	a.must(err)
	parent, signer := a.TLS.Leaf, a.TLS.PrivateKey
	if parent == nil {
		parent, signer = c, key
	}
	p := Pair{Serial: a.issued}
	der, err := x509.MarshalECPrivateKey(key)
	a.must(err)
	p.KeyPEM, p.KeyFile = a.write(name+".key", "EC PRIVATE KEY", der)
	der, err = x509.CreateCertificate(rand.Reader, c, parent, &key.PublicKey, signer)
	a.must(err)
	p.CertPEM, p.CertFile = a.write(name+".pem", "CERTIFICATE", der)
	p.TLS, err = tls.X509KeyPair(p.CertPEM, p.KeyPEM)
	a.must(err)
	return p
}

func (a *Authority) write(name, kind string, der []byte) (text []byte, path string) {
	a.tb.Helper()
	text, path = pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), filepath.Join(a.dir, name)
	a.must(os.WriteFile(path+".new", text, 0o600))
	a.must(os.Rename(path+".new", path))
	return text, path
}

func (a *Authority) must(err error) {
	a.tb.Helper()
	if err != nil {
		a.tb.Fatal(err)
	}
}
