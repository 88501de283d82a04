package userfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"
	"unicode"
)

// Secret returns the one value that a file holds: a token, a password or a setting.
func Secret(name string) (string, error) {
	text, err := Read(name)
	if err != nil {
		return "", err
	}
	return ParseSecret(name, text)
}

// ParseSecret is Secret for text that ReadAll returned. Its errors never quote the text.
func ParseSecret(name string, text []byte) (string, error) {
	value := Trim(string(text))
	switch {
	case value == "":
		return "", fmt.Errorf("%s is empty", name)
	case strings.ContainsAny(value, "\r\n"):
		return "", fmt.Errorf("%s has several lines; it must hold one value and nothing else", name)
	case strings.Contains(value, "\x00"):
		return "", fmt.Errorf("%s has a NUL byte; save the file as UTF-8", name)
	case strings.HasPrefix(value, "${") && Variable(value) != "":
		return "", fmt.Errorf("%s: variables are not expanded; it must hold the value itself", name)
	}
	return value, nil
}

// Trim removes white space, byte order marks and other invisible characters around a value, which also reach variables through $(cat FILE).
func Trim(value string) string {
	return strings.TrimFunc(value, func(r rune) bool { return unicode.IsSpace(r) || invisible(r) })
}

// PEM returns the text of a file of certificates or keys, with all of its blocks intact.
func PEM(name string) ([]byte, error) {
	text, err := readFile(name, readUnchecked) // text between the blocks may be in any encoding
	if err != nil {
		return nil, err
	}
	// A chain that was joined with cat has a mark before each part, and pem.Decode skips a block that it cannot read.
	text = bytes.ReplaceAll(text, []byte(BOM), nil)
	intact := 0
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		intact++
	}
	switch begun := bytes.Count(text, []byte("-----BEGIN ")); {
	case len(bytes.TrimSpace(text)) == 0:
		return nil, fmt.Errorf("%s is empty", name)
	case begun == 0:
		return nil, fmt.Errorf("%s holds no certificate or key in PEM format (-----BEGIN …); convert DER and PKCS #12 files with openssl", name)
	case intact < begun:
		return nil, fmt.Errorf("%s: %d of %d PEM blocks are damaged: cut off, indented, or without a line break between them", name, begun-intact, begun)
	}
	return text, nil
}

// KeyPair reads a certificate chain and its private key.
func KeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := PEM(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := PEM(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

// AddCertificates adds the certificates of a file to pool.
func AddCertificates(pool *x509.CertPool, name string) error {
	text, err := PEM(name)
	if err != nil {
		return err
	}
	if !pool.AppendCertsFromPEM(text) {
		return fmt.Errorf("%s holds no certificate", name)
	}
	return nil
}
