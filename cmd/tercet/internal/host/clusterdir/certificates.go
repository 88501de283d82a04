package clusterdir

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/certs"
)

const (
	caYears = 20
	// Apple's systems reject a server certificate that lasts over 825 days.
	certificateYears = 2
)

// TLS says where the certificates of the HTTP and Valkey ports come from.
type TLS struct {
	// Names are in every certificate besides the host, for a load balancer.
	Names []string `json:"names,omitempty"`
	// Certs and Keys are the user's own files, in pairs. Without them, the directory's CA issues the certificates.
	Certs []string `json:"certs,omitempty"`
	Keys  []string `json:"keys,omitempty"`
	// SystemCAs says that clients need no CA file.
	SystemCAs bool `json:"systemCAs,omitempty"`
}

func (t *TLS) own() bool { return len(t.Certs) > 0 }

// UseFiles selects the user's own certificates, if any are given.
func (t *TLS) UseFiles(certFiles, keyFiles []string) (err error) {
	if len(certFiles) != len(keyFiles) {
		return errors.New("give one --tls-key for each --tls-cert")
	}
	if len(certFiles) > 0 {
		t.Certs, t.Keys = certFiles, keyFiles
	}
	for _, files := range [][]string{t.Certs, t.Keys} {
		for i := range files {
			if files[i], err = filepath.Abs(files[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *TLS) check(hosts []string, caFile string) (err error) {
	switch {
	case t.own() && len(t.Names) > 0:
		return errors.New("--tls-name and --tls-cert exclude each other: your certificates have their own names")
	case t.own():
		for _, host := range hosts {
			if _, _, err := t.find(host, caFile); err != nil {
				return err
			}
		}
	case caFile != "":
		return errors.New("--tls-ca needs --tls-cert and --tls-key")
	}
	for _, name := range t.Names {
		err = errors.Join(err, bundle.CheckHost(name))
	}
	return err
}

// find returns the first of the user's certificates that covers a host, if clients would accept it.
func (t *TLS) find(host, caFile string) (cert, key string, err error) {
	var roots *x509.CertPool
	if caFile != "" {
		if roots, err = certs.Pool(caFile); err != nil {
			return "", "", err
		}
	}
	for i := range min(len(t.Certs), len(t.Keys)) {
		chain, err := certs.Read(t.Certs[i])
		if err != nil {
			return "", "", fmt.Errorf("--tls-cert: %w", err)
		}
		if chain[0].VerifyHostname(host) != nil {
			continue
		}
		if err := certs.Verify(chain, roots, x509.ExtKeyUsageServerAuth); err != nil {
			return "", "", fmt.Errorf("clients would reject %s: %w; it needs its intermediate certificates, "+
				"and a private CA needs --tls-ca in `tercet cluster init`", t.Certs[i], err)
		}
		pair, err := userfile.KeyPair(t.Certs[i], t.Keys[i])
		if err != nil {
			return "", "", fmt.Errorf("--tls-key: %w", err)
		}
		return encodePair(pair.Certificate, pair.PrivateKey)
	}
	return "", "", fmt.Errorf("no --tls-cert covers the host %s", host)
}

// CAFile returns the path of the CAs that clients must trust, or "" for the system's.
func (d *Dir) CAFile() string {
	if d.TLS.SystemCAs {
		return ""
	}
	return d.Path(CACert)
}

// CA returns the certificates in CAFile.
func (d *Dir) CA() (string, error) { return onlyCertificates(d.CAFile()) }

// createCA copies the user's CA certificates, or creates a CA. Its key's file also has its certificate, so that one
// write stores both.
func (d *Dir) createCA(source string) error {
	if !d.TLS.own() {
		source = d.Path(CAKey)
	}
	if !d.TLS.own() && !d.Has(CAKey) {
		if d.Has(CACert) {
			return fmt.Errorf("%s is missing: put it back, or delete %s to get a new CA", source, d.Path(CACert))
		}
		cert, key, err := sign(&x509.Certificate{
			Subject: pkix.Name{CommonName: "Tercet CA " + d.ID}, KeyUsage: x509.KeyUsageCertSign, IsCA: true, MaxPathLenZero: true,
		}, caYears, nil)
		if err == nil {
			err = d.write(CAKey, key+cert)
		}
		if err != nil {
			return err
		}
	}
	public, err := onlyCertificates(source)
	if err != nil || public == "" {
		return err
	}
	return d.write(CACert, public)
}

func (d *Dir) issue(host string) (cert, key string, _ error) {
	ca, err := userfile.KeyPair(d.Path(CAKey), d.Path(CAKey))
	if err != nil {
		return "", "", fmt.Errorf("a new certificate needs the CA's key: %w", err)
	}
	c := &x509.Certificate{
		Subject:  pkix.Name{CommonName: "Tercet node"},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, name := range append([]string{host}, d.TLS.Names...) {
		if ip := net.ParseIP(name); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, name)
		}
	}
	return sign(c, certificateYears, &ca)
}

// sign certifies a new key, which signs for itself if ca is nil. The key is P-256, because browsers reject Ed25519.
func sign(c *x509.Certificate, years int, ca *tls.Certificate) (cert, key string, _ error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", "", err
	}
	if ca == nil {
		ca = &tls.Certificate{Leaf: c, PrivateKey: private}
	}
	c.BasicConstraintsValid = true
	c.NotBefore, c.NotAfter = time.Now().AddDate(0, 0, -1), time.Now().AddDate(years, 0, 0) // a day for slow clocks
	der, err := x509.CreateCertificate(rand.Reader, c, ca.Leaf, private.Public(), ca.PrivateKey)
	if err != nil {
		return "", "", err
	}
	return encodePair([][]byte{der}, private)
}

func encodePair(chain [][]byte, private crypto.PrivateKey) (cert, key string, _ error) {
	for _, der := range chain {
		cert += encode("CERTIFICATE", der)
	}
	der, err := x509.MarshalPKCS8PrivateKey(private)
	return cert, encode("PRIVATE KEY", der), err
}

// onlyCertificates returns a PEM file without the keys that it may also hold, and nothing for "".
func onlyCertificates(file string) (text string, _ error) {
	if file == "" {
		return "", nil
	}
	all, err := certs.Read(file)
	for _, c := range all {
		text += encode("CERTIFICATE", c.Raw)
	}
	return text, err
}

func encode(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}
