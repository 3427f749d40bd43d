import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.Principal;
import java.security.PrivateKey;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult.HandshakeStatus;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509ExtendedKeyManager;

/**
 * Runs a handshake in memory for each line of a file, with Kafka's default trust manager and host name check.
 * A line has a host, which is empty for a client's certificate, then the key, the chain and the trusted certificates.
 * The first line must be an acceptable server. Prints each verdict, with the principal or the error in Base64.
 */
public final class Verdicts {
    private static final int BUFFER_BYTES = 1 << 16;
    private static final int MAX_STEPS = 100;

    public static void main(String[] args) throws GeneralSecurityException, IOException {
        List<String> lines = Files.readAllLines(Path.of(args[0]));
        Peer ordinary = new Peer(lines.get(0));
        for (String line : lines) {
            try {
                print("accepted", verify(new Peer(line), ordinary));
            } catch (CertificateException | SSLException error) {
                print("rejected", error.toString());
            }
        }
    }

    private static void print(String verdict, String text) {
        System.out.println(verdict + " " + Base64.getEncoder().encodeToString(text.getBytes(StandardCharsets.UTF_8)));
    }

    private static String verify(Peer peer, Peer ordinary) throws GeneralSecurityException, IOException {
        boolean isClient = peer.host.isEmpty();
        Peer serving = isClient ? ordinary : peer;
        SSLEngine client = peer.contextFor(serving).createSSLEngine(serving.host, 9092);
        client.setUseClientMode(true);
        SSLParameters parameters = client.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("https");
        client.setSSLParameters(parameters);
        SSLEngine server = serving.contextFor(peer).createSSLEngine();
        server.setUseClientMode(false);
        server.setNeedClientAuth(isClient);
        handshake(client, server);
        return isClient ? server.getSession().getPeerPrincipal().getName() : "";
    }

    private static void handshake(SSLEngine client, SSLEngine server) throws SSLException {
        ByteBuffer toServer = ByteBuffer.allocate(BUFFER_BYTES);
        ByteBuffer toClient = ByteBuffer.allocate(BUFFER_BYTES);
        client.beginHandshake();
        server.beginHandshake();
        for (int i = 0; i < MAX_STEPS; i++) {
            if (step(client, toClient, toServer) & step(server, toServer, toClient)) {
                return;
            }
        }
        throw new IllegalStateException("the handshake does not end");
    }

    /** Returns whether this side is done. */
    private static boolean step(SSLEngine engine, ByteBuffer in, ByteBuffer out) throws SSLException {
        HandshakeStatus status = engine.getHandshakeStatus();
        switch (status) {
            case NEED_TASK -> engine.getDelegatedTask().run();
            case NEED_WRAP -> engine.wrap(ByteBuffer.allocate(0), out);
            default -> {
                engine.unwrap(in.flip(), ByteBuffer.allocate(BUFFER_BYTES));
                in.compact();
            }
        }
        return status == HandshakeStatus.NOT_HANDSHAKING;
    }

    /** Presents its chain as it is, whichever authorities the other side names. */
    private static final class Peer extends X509ExtendedKeyManager {
        private final String host;
        private final PrivateKey key;
        private final X509Certificate[] chain;
        private final X509Certificate[] trusted;

        Peer(String line) throws GeneralSecurityException {
            String[] fields = line.split(" ");
            host = fields[0];
            chain = certificates(fields[2]);
            trusted = certificates(fields[3]);
            KeyFactory factory = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm());
            key = factory.generatePrivate(new PKCS8EncodedKeySpec(Base64.getDecoder().decode(fields[1])));
        }

        private static X509Certificate[] certificates(String field) throws CertificateException {
            List<X509Certificate> all = new ArrayList<>();
            for (String text : field.split(",")) {
                ByteArrayInputStream der = new ByteArrayInputStream(Base64.getDecoder().decode(text));
                all.add((X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(der));
            }
            return all.toArray(new X509Certificate[0]);
        }

        SSLContext contextFor(Peer other) throws GeneralSecurityException, IOException {
            KeyStore store = KeyStore.getInstance("JKS");
            store.load(null, null);
            for (X509Certificate certificate : other.trusted) {
                store.setCertificateEntry("trusted" + store.size(), certificate);
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(store);
            SSLContext context = SSLContext.getInstance("TLSv1.3");
            context.init(new KeyManager[] {this}, trust.getTrustManagers(), null);
            return context;
        }

        @Override
        public String chooseEngineClientAlias(String[] types, Principal[] issuers, SSLEngine engine) {
            return List.of(types).contains(key.getAlgorithm()) ? "key" : null;
        }

        @Override
        public String chooseEngineServerAlias(String type, Principal[] issuers, SSLEngine engine) {
            return chooseEngineClientAlias(new String[] {type}, issuers, engine);
        }

        @Override
        public X509Certificate[] getCertificateChain(String alias) {
            return chain;
        }

        @Override
        public PrivateKey getPrivateKey(String alias) {
            return key;
        }

        // An engine calls none of the remaining methods.

        @Override
        public String chooseClientAlias(String[] types, Principal[] issuers, Socket socket) {
            return null;
        }

        @Override
        public String chooseServerAlias(String type, Principal[] issuers, Socket socket) {
            return null;
        }

        @Override
        public String[] getClientAliases(String type, Principal[] issuers) {
            return null;
        }

        @Override
        public String[] getServerAliases(String type, Principal[] issuers) {
            return null;
        }
    }
}
