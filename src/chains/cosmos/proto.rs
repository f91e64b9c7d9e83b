//! The Protocol Buffers messages of the Cosmos SDK, with only the fields that trialnet writes or reads.
//!
//! The `prost` crate writes fields in tag order and omits defaults, which is the encoding that SDK signatures cover.

/// Declares prost messages. Each field is `name: Type = (prost's field attributes, tag)`.
macro_rules! messages {
    ($($name:ident { $($field:ident: $type:ty = ($($attribute:ident)+, $tag:tt)),+ $(,)? })+) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct $name {
            $(#[prost($($attribute,)+ tag = $tag)] pub $field: $type,)+
        }
    )+};
}

messages! {
    // google.protobuf
    Any { type_url: String = (string, 1), value: Vec<u8> = (bytes, 2) }
    Timestamp { seconds: u64 = (uint64, 1) }

    // The parts of `FileDescriptorProto` that lead to the options of the SDK, of `cosmos_proto` and of gogoproto.
    AnnotatedFile { package: String = (string, 2), messages: Vec<AnnotatedMessage> = (message repeated, 4) }
    AnnotatedMessage {
        name: String = (string, 1),
        fields: Vec<AnnotatedField> = (message repeated, 2),
        options: MessageOptions = (message required, 7),
    }
    MessageOptions { signers: Vec<String> = (string repeated, 11110000) }
    AnnotatedField { name: String = (string, 1), options: FieldOptions = (message required, 8) }
    FieldOptions {
        custom_type: String = (string, 65003),
        accepts_interface: String = (string, 93001),
        scalar: String = (string, 93002),
    }

    // cosmos.reflection.v1 and cosmos.base.reflection.v1beta1. `Names` is both responses and a request of the latter.
    FileDescriptorsResponse { files: Vec<Vec<u8>> = (bytes repeated, 1) }
    Names { names: Vec<String> = (string repeated, 1) }

    // cosmos.base and cosmos.crypto
    Coin { denom: String = (string, 1), amount: String = (string, 2) }
    // `QueryAllBalancesResponse`, and the fee market's `GasPricesResponse`.
    Coins { coins: Vec<Coin> = (message repeated, 1) }
    PageRequest { key: Vec<u8> = (bytes, 1), limit: u64 = (uint64, 3) }
    PageResponse { next_key: Vec<u8> = (bytes, 1) }
    PubKey { key: Vec<u8> = (bytes, 1) }

    // cosmos.tx.v1beta1
    TxRaw {
        body: Vec<u8> = (bytes, 1),
        auth_info: Vec<u8> = (bytes, 2),
        signatures: Vec<Vec<u8>> = (bytes repeated, 3),
    }
    TxBody { messages: Vec<Any> = (message repeated, 1), memo: String = (string, 2) }
    AuthInfo { signer_infos: Vec<SignerInfo> = (message repeated, 1), fee: Fee = (message required, 2) }
    SignerInfo {
        public_key: Any = (message required, 1),
        mode_info: ModeInfo = (message required, 2),
        sequence: u64 = (uint64, 3),
    }
    ModeInfo { single: Single = (message required, 1) }
    Single { mode: i32 = (int32, 1) }
    Fee { amount: Vec<Coin> = (message repeated, 1), gas_limit: u64 = (uint64, 2) }
    SimulateRequest { tx: Vec<u8> = (bytes, 2) }
    SignDoc {
        body: Vec<u8> = (bytes, 1),
        auth_info: Vec<u8> = (bytes, 2),
        chain_id: String = (string, 3),
        account_number: u64 = (uint64, 4),
    }

    // cosmos.auth.v1beta1
    QueryAccountResponse { account: Any = (message required, 1) }
    QueryAccountInfoResponse { info: BaseAccount = (message required, 1) }
    BaseAccount { number: u64 = (uint64, 3), sequence: u64 = (uint64, 4) }

    // cosmos.bank.v1beta1
    MsgSend { from: String = (string, 1), to: String = (string, 2), amount: Vec<Coin> = (message repeated, 3) }
    QuerySupplyOfRequest { denom: String = (string, 1) }
    QueryBalanceRequest { address: String = (string, 1), denom: String = (string, 2) }
    // Also `QueryBalanceResponse`.
    QuerySupplyOfResponse { amount: Coin = (message required, 1) }
    QueryDenomOwnersRequest { denom: String = (string, 1), pagination: PageRequest = (message required, 2) }
    QueryDenomOwnersResponse {
        denom_owners: Vec<DenomOwner> = (message repeated, 1),
        pagination: PageResponse = (message required, 2),
    }
    DenomOwner { balance: Coin = (message required, 2) }

    // cosmos.staking.v1beta1 and cosmos.slashing.v1beta1. `MsgUndelegate` has the fields of `MsgDelegate`.
    MsgCreateValidator {
        description: Description = (message required, 1),
        commission: CommissionRates = (message required, 2),
        min_self_delegation: String = (string, 3),
        delegator: String = (string, 4),
        validator: String = (string, 5),
        pubkey: Any = (message required, 6),
        value: Coin = (message required, 7),
    }
    Description { moniker: String = (string, 1) }
    CommissionRates { rate: String = (string, 1), max_rate: String = (string, 2), max_change: String = (string, 3) }
    MsgDelegate {
        delegator: String = (string, 1),
        validator: String = (string, 2),
        amount: Coin = (message required, 3),
    }
    MsgUnjail { validator: String = (string, 1) }
    QueryStakingParamsResponse { params: StakingParams = (message required, 1) }
    StakingParams { bond_denom: String = (string, 5) }
    // `QueryValidatorRequest`, `QuerySigningInfoRequest`, `QueryAccountRequest` and `QueryAllBalancesRequest`.
    QueryByAddress { address: String = (string, 1) }
    QueryValidatorResponse { validator: Validator = (message required, 1) }
    Validator {
        consensus_pubkey: Any = (message required, 2),
        tokens: String = (string, 5),
        delegator_shares: String = (string, 6),
    }
    QuerySigningInfoResponse { info: SigningInfo = (message required, 1) }
    SigningInfo { jailed_until: Timestamp = (message required, 4), tombstoned: bool = (bool, 5) }

    // cosmos.upgrade.v1beta1
    Plan { name: String = (string, 1), height: u64 = (uint64, 3), info: String = (string, 4) }
    QueryModuleVersionsResponse { modules: Vec<ModuleVersion> = (message repeated, 1) }
    ModuleVersion { name: String = (string, 1), version: u64 = (uint64, 2) }
    MsgSoftwareUpgrade { authority: String = (string, 1), plan: Plan = (message required, 2) }
    SoftwareUpgradeProposal {
        title: String = (string, 1),
        description: String = (string, 2),
        plan: Plan = (message required, 3),
    }

    // cosmos.gov.v1. The messages of v1beta1 have the same tags, but lack `title`, `summary`, `expedited`, `params` and
    // `failed_reason`, and have one `content` in place of `messages`.
    MsgSubmitProposal {
        messages: Vec<Any> = (message repeated, 1),
        initial_deposit: Vec<Coin> = (message repeated, 2),
        proposer: String = (string, 3),
        title: String = (string, 5),
        summary: String = (string, 6),
        expedited: bool = (bool, 7),
    }
    MsgSubmitProposalResponse { proposal_id: u64 = (uint64, 1) }
    MsgVote { proposal_id: u64 = (uint64, 1), voter: String = (string, 2), option: i32 = (int32, 3) }
    QueryProposalRequest { proposal_id: u64 = (uint64, 1) }
    QueryProposalResponse { proposal: Proposal = (message required, 1) }
    Proposal {
        status: i32 = (int32, 3),
        voting_end: Timestamp = (message required, 9),
        failed_reason: String = (string, 15),
    }
    QueryGovParamsRequest { params_type: String = (string, 1) }
    QueryGovParamsResponse {
        deposit_params: GovParams = (message required, 2),
        params: Option<GovParams> = (message optional, 4),
    }
    GovParams {
        min_deposit: Vec<Coin> = (message repeated, 1),
        expedited_min_deposit: Vec<Coin> = (message repeated, 12),
    }

    // cosmos.evm.feemarket.v1 and cosmos.evm.vm.v1
    QueryBaseFeeResponse { base_fee: String = (string, 1) }
    QueryEvmParamsResponse { params: EvmParams = (message required, 1) }
    EvmParams { evm_denom: String = (string, 1) }

    // ibc.core.channel.v1
    QueryChannelsRequest { pagination: PageRequest = (message required, 1) }
    QueryChannelsResponse { channels: Vec<Channel> = (message repeated, 1) }
    Channel {
        state: i32 = (int32, 1),
        counterparty: PacketId = (message required, 3),
        port: String = (string, 6),
        id: String = (string, 7),
    }
    // `PacketState`, and the requests about one packet. Without `sequence`: `Counterparty`, and those about a channel.
    PacketId { port: String = (string, 1), channel: String = (string, 2), sequence: u64 = (uint64, 3) }
    QueryChannelClientStateResponse { client: IdentifiedClientState = (message required, 1) }
    IdentifiedClientState { state: Any = (message required, 2) }
    TendermintClientState { chain_id: String = (string, 1) }
    QueryPacketCommitmentsRequest {
        port: String = (string, 1),
        channel: String = (string, 2),
        pagination: PageRequest = (message required, 3),
    }
    QueryPacketCommitmentsResponse { commitments: Vec<PacketId> = (message repeated, 1) }
    QueryPacketReceiptResponse { received: bool = (bool, 2) }
    QueryPacketAcknowledgementResponse { hash: Vec<u8> = (bytes, 1) }

    // ibc.applications.transfer.v1. `Denom` replaced `DenomTrace` in ibc-go 10.
    MsgTransfer {
        port: String = (string, 1),
        channel: String = (string, 2),
        token: Coin = (message required, 3),
        sender: String = (string, 4),
        receiver: String = (string, 5),
        timeout_timestamp: u64 = (uint64, 7),
    }
    MsgTransferResponse { sequence: u64 = (uint64, 1) }
    QueryDenomRequest { hash: String = (string, 1) }
    QueryDenomResponse { denom: Denom = (message required, 1) }
    Denom { base: String = (string, 1), trace: Vec<PacketId> = (message repeated, 3) }
    QueryDenomTraceResponse { trace: DenomTrace = (message required, 1) }
    DenomTrace { path: String = (string, 1), base: String = (string, 2) }

    // cosmos.base.abci.v1beta1. SDK 0.45 fills `data`, whose elements have the fields of `Any`.
    TxMsgData { data: Vec<Any> = (message repeated, 1), msg_responses: Vec<Any> = (message repeated, 2) }
}

/// Wraps a message in a `google.protobuf.Any`.
pub(super) fn any(type_url: &str, message: &impl prost::Message) -> Any {
    Any {
        type_url: type_url.to_owned(),
        value: message.encode_to_vec(),
    }
}

impl FieldOptions {
    /// Returns whether the options give the field a type whose name ends with `suffix`.
    pub(super) fn has_type(&self, suffix: &str) -> bool {
        self.scalar.ends_with(suffix) || self.custom_type.ends_with(suffix)
    }
}
