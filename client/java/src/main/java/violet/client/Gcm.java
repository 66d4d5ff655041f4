// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.nio.ByteBuffer;
import java.security.GeneralSecurityException;
import javax.crypto.AEADBadTagException;
import javax.crypto.Cipher;
import javax.crypto.spec.GCMParameterSpec;
import javax.crypto.spec.SecretKeySpec;
import violet.client.Violet.VioletException;

/** AES-256-GCM under one key, for one thread at a time. The tag follows the ciphertext. */
final class Gcm {
    static final int TAG_BYTES = 16;
    private static final int NONCE_BYTES = 12;

    private final SecretKeySpec key;
    private final Cipher cipher;

    Gcm(byte[] key) {
        this.key = new SecretKeySpec(key, "AES");
        try {
            cipher = Cipher.getInstance("AES/GCM/NoPadding");
        } catch (GeneralSecurityException error) {
            throw unusable(error);
        }
    }

    /** The caller must never repeat a nonce. */
    byte[] encrypt(long nonce, byte[] associated, byte[] plaintext) {
        return apply(Cipher.ENCRYPT_MODE, nonce, associated, plaintext);
    }

    /** Returns null unless the message is authentic. */
    byte[] decrypt(long nonce, byte[] associated, byte[] message) {
        return apply(Cipher.DECRYPT_MODE, nonce, associated, message);
    }

    private byte[] apply(int mode, long nonce, byte[] associated, byte[] input) {
        byte[] nonceBytes = ByteBuffer.allocate(NONCE_BYTES).putInt(0).putLong(nonce).array();
        try {
            cipher.init(mode, key, new GCMParameterSpec(Byte.SIZE * TAG_BYTES, nonceBytes));
            cipher.updateAAD(associated);
            return cipher.doFinal(input);
        } catch (AEADBadTagException forged) {
            return null;
        } catch (GeneralSecurityException error) {
            throw unusable(error);
        }
    }

    private static VioletException unusable(GeneralSecurityException error) {
        return new VioletException("cannot use AES-256-GCM: " + error.getMessage(), error);
    }
}
