import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Date;
import java.util.Map;
import javax.security.auth.Subject;
import javax.security.auth.callback.CallbackHandler;
import javax.security.auth.kerberos.KerberosPrincipal;
import javax.security.auth.kerberos.KerberosTicket;
import javax.security.auth.login.LoginException;
import javax.security.auth.spi.LoginModule;
import sun.security.krb5.EncryptedData;
import sun.security.krb5.EncryptionKey;
import sun.security.krb5.KrbException;
import sun.security.krb5.PrincipalName;
import sun.security.krb5.internal.EncTicketPart;
import sun.security.krb5.internal.KerberosTime;
import sun.security.krb5.internal.Ticket;
import sun.security.krb5.internal.TicketFlags;
import sun.security.krb5.internal.TransitedEncoding;

/**
 * Stands in for a KDC. It issues a one-hour ticket of {@code username} for the test broker that begins {@code start}
 * seconds from now. The service's key is {@code password}, padded with zeros.
 */
public final class TicketLoginModule implements LoginModule {
    private static final int AES_128 = 17;
    private static final int TICKET_KEY_USAGE = 2;
    private static final long HOUR_MS = 3_600_000;

    private Subject subject;
    private Map<String, ?> options;

    @Override
    public void initialize(Subject subject, CallbackHandler handler, Map<String, ?> state, Map<String, ?> options) {
        this.subject = subject;
        this.options = options;
    }

    @Override
    public boolean login() throws LoginException {
        var client = new KerberosPrincipal((String) options.get("username"));
        subject.getPrincipals().add(client);
        try {
            // The JDK looks for a service ticket only if the subject also has a ticket-granting ticket.
            subject.getPrivateCredentials().add(issue(client, "krbtgt/" + client.getRealm() + "@" + client.getRealm()));
            subject.getPrivateCredentials().add(issue(client, "kafka/localhost@SEC.TEST"));
        } catch (KrbException | IOException failure) {
            throw new LoginException(failure.toString());
        }
        return true;
    }

    private KerberosTicket issue(KerberosPrincipal client, String service) throws KrbException, IOException {
        long now = System.currentTimeMillis();
        var start = new KerberosTime(now + 1000 * Long.parseLong((String) options.get("start")));
        var end = new KerberosTime(start.getTime() + HOUR_MS);
        var session = key("session");
        var part = new EncTicketPart(new TicketFlags(), session, new PrincipalName(client.getName()),
                new TransitedEncoding(1, new byte[0]), start, start, end, null, null, null);
        var sealed = new EncryptedData(key((String) options.get("password")), part.asn1Encode(), TICKET_KEY_USAGE);
        byte[] ticket = new Ticket(new PrincipalName(service), sealed).asn1Encode();
        // The client's copy of the times is always valid, so that the broker decides.
        return new KerberosTicket(ticket, client, new KerberosPrincipal(service), session.getBytes(), AES_128, null,
                new Date(now), new Date(now), new Date(now + HOUR_MS), null, null);
    }

    private static EncryptionKey key(String text) {
        return new EncryptionKey(Arrays.copyOf(text.getBytes(StandardCharsets.UTF_8), 16), AES_128, 1);
    }

    @Override
    public boolean commit() {
        return true;
    }

    @Override
    public boolean abort() {
        return true;
    }

    @Override
    public boolean logout() {
        return true;
    }
}
